//! Labels of sandboxes and containers.

use std::collections::BTreeMap;
use std::io;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::context::Context;
use super::policy::{self, CONFINED, ContainerTypes, PRIVILEGED, Support};
use crate::error::RuntimeError;
use crate::spec::{ContainerSpec, HandlerKind, SandboxSpec, SeLinuxOptions};

const CATEGORIES: u16 = 1024;

fn invalid(reason: String) -> RuntimeError {
    RuntimeError::Invalid { field: "seLinuxOptions", reason }
}

fn query_failed(error: io::Error) -> RuntimeError {
    RuntimeError::SandboxSetup(format!("cannot query the SELinux policy: {error}"))
}

/// Assigns labels to sandboxes.
#[derive(Default)]
pub struct SandboxLabels {
    support: Mutex<Support>,
    /// Levels by sandbox id.
    levels: Mutex<BTreeMap<String, String>>,
}

impl SandboxLabels {
    /// Returns the result of the last query of the policy.
    pub fn support(&self) -> Support {
        self.support.lock().clone()
    }

    /// Queries the policy, to which a module can be added at any time.
    pub fn refresh(&self) -> Result<Support, RuntimeError> {
        let support = policy::own_support().map_err(query_failed)?;
        let before = std::mem::replace(&mut *self.support.lock(), support.clone());
        if let Support::Unconfined(reason) = &support
            && before != support
        {
            tracing::warn!(%reason, "SELinux does not confine containers: see `trireme check`");
        }
        Ok(support)
    }

    /// Returns the contexts of a new sandbox, with its level; `None` if it gets no labels.
    pub fn assign(&self, spec: &SandboxSpec) -> Result<Option<ContainerTypes>, RuntimeError> {
        let Support::Confined(types) = self.refresh()? else { return Ok(None) };
        // gVisor rejects labels.
        if spec.handler.as_ref().is_some_and(|handler| handler.kind == HandlerKind::Gvisor) {
            return Ok(None);
        }
        let wanted = &spec.selinux_level;
        if !wanted.is_empty() && !policy::is_defined(&types.file.at(wanted)).map_err(query_failed)? {
            return Err(invalid(format!("the policy does not define the level {wanted:?}")));
        }
        let level = self.allocate(&spec.id, wanted);
        Ok(Some(ContainerTypes { process: types.process.at(&level), file: types.file.at(&level), ..*types }))
    }

    /// Reserves `wanted`, or else a free pair of categories. The pair is derived from the id, so that a pod gets the
    /// same one after a reboot.
    fn allocate(&self, id: &str, wanted: &str) -> String {
        let mut levels = self.levels.lock();
        let mut level = wanted.to_owned();
        let mut hash = Sha256::digest(id.as_bytes());
        while level.is_empty() {
            let [a, b] = [0usize, 2].map(|i| u16::from_le_bytes([hash[i], hash[i + 1]]) % CATEGORIES);
            let pair = format!("s0:c{},c{}", a.min(b), a.max(b));
            if a != b && levels.iter().all(|(other, used)| other == id || *used != pair) {
                level = pair;
            }
            hash = Sha256::digest(hash);
        }
        levels.insert(id.to_owned(), level.clone());
        level
    }

    /// Reserves the level of an existing sandbox.
    pub fn mark_allocated(&self, id: &str, types: Option<&ContainerTypes>) {
        self.levels.lock().extend(types.map(|types| (id.to_owned(), types.process.level.clone())));
    }

    /// Releases the level of a sandbox.
    pub fn release(&self, id: &str) {
        self.levels.lock().remove(id);
    }
}

/// Labels of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLabels {
    /// Label of its processes; `None` to keep that of the shim.
    pub process: Option<String>,
    /// Label of its root file system and its volumes.
    pub file: String,
    /// Label of the volumes that it shares with containers of other levels.
    pub shared_file: String,
    /// Label of the layers of images.
    pub layer: String,
    /// False if it can use files with any label.
    pub is_confined: bool,
}

impl ContainerLabels {
    /// Returns the labels of a container in a sandbox with the contexts `pod`. Fails if the policy refuses them.
    pub fn resolve(
        pod: &ContainerTypes,
        sandbox: &SandboxSpec,
        spec: &ContainerSpec,
    ) -> Result<ContainerLabels, RuntimeError> {
        let confined = confined_context(pod, sandbox, spec);
        let mut file = pod.file.clone();
        if let Some(process) = &confined {
            file = Context { user: process.user.clone(), ..pod.file.at(&process.level) };
            let shim = policy::context_of("self").map_err(query_failed)?.unwrap_or_default();
            if let Some(reason) = policy::obstacle(&shim, process, &file, &pod.layer).map_err(query_failed)? {
                return Err(invalid(reason));
            }
        }
        Ok(ContainerLabels {
            process: confined.as_ref().or(pod.privileged.as_ref()).map(Context::to_string),
            file: file.to_string(),
            shared_file: file.at("s0").to_string(),
            layer: pod.layer.to_string(),
            is_confined: confined.is_some(),
        })
    }
}

/// Returns the context of a container's processes; `None` if they are unconfined.
fn confined_context(pod: &ContainerTypes, sandbox: &SandboxSpec, spec: &ContainerSpec) -> Option<Context> {
    let options = &spec.selinux;
    match options.type_.as_str() {
        _ if spec.privileged => None,
        PRIVILEGED => None,
        // A confined container could use nothing in these namespaces of the machine.
        "" if (sandbox.host_pid || sandbox.host_ipc) && *options == SeLinuxOptions::default() => None,
        CONFINED => Some(Context { type_: pod.process.type_.clone(), ..pod.process.with(options) }),
        _ => Some(pod.process.with(options)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_unique_and_survive_restarts() {
        let labels = SandboxLabels::default();
        let first = labels.allocate("a", "");
        assert_eq!(labels.allocate("a", ""), first);
        assert_eq!(labels.allocate("b", &first), first, "pods may ask for the same level");

        let restarted = SandboxLabels::default();
        let mut running = ContainerTypes::of_module();
        running.process.level.clone_from(&first);
        restarted.mark_allocated("b", Some(&running));
        assert_ne!(restarted.allocate("a", ""), first);
        restarted.release("b");
        assert_eq!(restarted.allocate("a", ""), first);

        let many: std::collections::BTreeSet<_> =
            (0..2000).map(|n| labels.allocate(&n.to_string(), "")).collect();
        assert_eq!(many.len(), 2000);
    }

    #[test]
    fn options_replace_fields_of_the_context() {
        let context = |type_: &str, level: &str, privileged: bool, host_pid: bool| {
            let selinux =
                SeLinuxOptions { type_: type_.into(), level: level.into(), ..SeLinuxOptions::default() };
            let spec = ContainerSpec { selinux, privileged, ..ContainerSpec::default() };
            confined_context(
                &ContainerTypes::of_module(),
                &SandboxSpec { host_pid, ..SandboxSpec::default() },
                &spec,
            )
        };
        let label = |end: &str| Context::parse(&format!("system_u:system_r:{end}"));
        assert_eq!(context("", "s0:c1,c2", false, false), label("trireme_container_t:s0:c1,c2"));
        assert_eq!(context("container_t", "", false, true), label("trireme_container_t:s0"));
        assert_eq!(context("own_t", "", false, false), label("own_t:s0"));
        assert_eq!(context("own_t", "", true, false), None);
        assert_eq!(context("spc_t", "", false, false), None);
        assert_eq!(context("", "", false, true), None);
        for (type_, level, expected) in
            [("a.b_t", "s0-s0:c1.c5,c9", true), ("a:s0", "", false), ("", "s0\",ro", false)]
        {
            assert_eq!(
                context(type_, level, false, false).unwrap().is_well_formed(),
                expected,
                "{type_} {level}"
            );
        }
    }
}
