//! Finds a container by the name of its pod, or by its ID.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use runtime::{ContainerStatus, DirectSandbox};

/// Shortest prefix of an ID. Shorter ones would match by accident.
const MIN_PREFIX: usize = 4;

/// Selects a container.
#[derive(clap::Args, Debug)]
pub struct Selector {
    /// Name of the pod, or the beginning of a container's ID.
    pod: String,
    /// Namespace of the pod [default: all].
    #[arg(short, long)]
    namespace: Option<String>,
    /// Name of the container; required if the pod has several.
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
}

/// Returns all containers with their sandboxes.
pub fn containers(sandboxes: &[DirectSandbox]) -> impl Iterator<Item = (&DirectSandbox, &ContainerStatus)> {
    sandboxes.iter().flat_map(|sandbox| sandbox.containers.iter().map(move |container| (sandbox, container)))
}

impl Selector {
    /// Returns the runs of the selected container, the newest first; at least one.
    pub fn runs<'s>(
        &self,
        sandboxes: &'s [DirectSandbox],
    ) -> Result<Vec<(&'s DirectSandbox, &'s ContainerStatus)>> {
        let is = |wanted: &Option<String>, name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
        let mut found: Vec<_> =
            containers(sandboxes).filter(|(pod, _)| pod.spec().name == self.pod).collect();
        if found.is_empty() && self.pod.len() >= MIN_PREFIX {
            found =
                containers(sandboxes).filter(|(_, container)| container.id.starts_with(&self.pod)).collect();
        }
        found.retain(|(pod, container)| {
            is(&self.namespace, &pod.spec().namespace) && is(&self.container, &container.name)
        });
        let arguments = |(pod, container): &(&DirectSandbox, &ContainerStatus)| {
            format!("`-n {} {} -c {}`", pod.spec().namespace, pod.spec().name, container.name)
        };
        let distinct = Vec::from_iter(found.iter().map(arguments).collect::<BTreeSet<_>>());
        match distinct.len() {
            0 => bail!(
                "no container of this machine matches {:?}: `trireme node ps --all` lists them",
                self.pod
            ),
            1 => found.sort_by_key(|(_, container)| std::cmp::Reverse(container.created_at)),
            _ => bail!("{:?} matches several containers: specify one of {}", self.pod, distinct.join(", ")),
        }
        Ok(found)
    }
}
