//! `trireme why`: prints the cause that holds up an object, the rules that decide a connection, or the effects of a drain.

use std::path::PathBuf;

use crate::connection::{self, Destination};
use crate::{cause, drain};
use anyhow::{Context, Result};
use terminal::connection::Connection;

/// Options of `trireme why`.
#[derive(clap::Args, Debug)]
pub struct Options<C: Connection> {
    /// Object as KIND/NAME. Kinds: pod, deployment, replicaset, statefulset, daemonset, job, service, ingress, httproute,
    /// grpcroute, gateway, pvc, node, namespace.
    #[arg(value_name = "KIND/NAME", required_unless_present = "if_drained")]
    object: Option<String>,
    /// Name of the object, if the first argument is only its kind.
    name: Option<String>,
    /// Namespace of the object [default: that of the kubeconfig's context, else default].
    #[arg(long, short)]
    namespace: Option<String>,
    /// Explain a connection from the object, a pod or workload, to service/NAME:PORT, pod/NAME:PORT or IP:PORT. The port is a
    /// number or a name; append /udp or /sctp for these protocols.
    #[arg(long, value_name = "DESTINATION")]
    to: Option<String>,
    /// Namespace of the destination [default: that of the object].
    #[arg(long, value_name = "NAMESPACE", requires = "to")]
    to_namespace: Option<String>,
    /// Predict where the pods of a node would go if it were drained. Nothing is changed.
    #[arg(long, value_name = "node/NAME", conflicts_with_all = ["object", "to", "to_namespace"])]
    if_drained: Option<String>,
    /// KubeSchedulerConfiguration of the servers, for --if-drained [default: the default profile].
    #[arg(long, value_name = "FILE", requires = "if_drained", conflicts_with = "object")]
    scheduler_config: Option<PathBuf>,
    /// Assume that the servers have the option of this name, for --if-drained.
    #[arg(long, requires = "if_drained", conflicts_with = "object")]
    replace_before_eviction: bool,
    #[command(flatten)]
    target: C,
}

/// Prints the answer.
pub fn run<C: Connection>(options: &Options<C>) -> Result<()> {
    let target = &options.target;
    let namespace = target.namespace(options.namespace.as_deref())?;
    let connect = || target.client();
    let answer = match (&options.if_drained, &options.to) {
        (Some(node), _) => drain::describe(
            &connect,
            node,
            options.scheduler_config.as_deref(),
            options.replace_before_eviction,
        )?,
        (None, Some(to)) => {
            let to = Destination::parse(to, options.to_namespace.as_deref().unwrap_or(namespace))?;
            let (kind, name) = options.kind_and_name()?;
            connection::describe(&connect, kind, namespace, name, &to)?
        }
        (None, None) => {
            let (kind, name) = options.kind_and_name()?;
            cause::describe(&connect, kind, namespace, name)?
        }
    };
    println!("{answer}");
    Ok(())
}

impl<C: Connection> Options<C> {
    fn kind_and_name(&self) -> Result<(&str, &str)> {
        let object = self.object.as_deref().unwrap_or_default();
        match &self.name {
            Some(name) => Ok((object, name)),
            None => object.split_once('/').context("name the object as KIND/NAME, such as pod/web"),
        }
    }
}
