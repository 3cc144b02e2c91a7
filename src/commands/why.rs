//! `trireme why`: prints the cause that holds up an object.

use anyhow::{Context, Result};

use crate::commands::admin::connect::Target;

/// Options of `trireme why`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Object as KIND/NAME. Kinds: pod, deployment, replicaset, statefulset, daemonset, job, service, pvc, node, namespace.
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// Name of the object, if the first argument is only its kind.
    name: Option<String>,
    /// Namespace of the object.
    #[arg(long, short, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    target: Target,
}

/// Prints the answer.
pub fn run(options: &Options) -> Result<()> {
    let (kind, name) = match &options.name {
        Some(name) => (options.object.as_str(), name.as_str()),
        None => options.object.split_once('/').context("name the object as KIND/NAME, such as pod/web")?,
    };
    println!("{}", console::why::describe(|| options.target.client(), kind, &options.namespace, name)?);
    Ok(())
}
