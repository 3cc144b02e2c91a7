//! Status of a local cluster whose directory is out of reach, such as one that was started with sudo.

use anyhow::{Result, anyhow};
use kubeconfig::Cluster;

use super::{Options, Report, urls, with_timeout};
use crate::commands::admin::connect::Target;
use crate::support::release::USER_AGENT;
use local::context;

/// Returns the cluster of `--kubeconfig` or `--context`. If no directory was found, the context of a local cluster is used.
pub(super) fn select(options: &Options, has_directory: bool) -> Result<Option<Cluster>> {
    if options.kubeconfig.is_some() || options.context.is_some() {
        return Target::from_kubeconfig(options.kubeconfig.clone(), options.context.clone())
            .cluster()
            .map(Some);
    }
    let name = options.name.as_deref().map(context::name);
    if has_directory || options.data_dir.is_some() || (name.is_none() && context::current().is_none()) {
        return Ok(None);
    }
    let cluster = Target::from_kubeconfig(None, name).cluster();
    // Without such a context, the caller reports that there is no cluster.
    if options.is_foreign { cluster.map(Some) } else { Ok(cluster.ok()) }
}

/// Prints the URLs of its applications.
pub(super) fn print(options: &Options, cluster: &Cluster) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let server = cluster.url();
    let urls = with_timeout(&runtime, async { urls::fetch(&cluster.client(USER_AGENT)?).await })
        .map_err(|error| anyhow!("cannot list the applications of {server}: {error}"))?;
    let message = format!(
        "The API responds at {server}. Its processes are shown only to the owner of its data directory."
    );
    let report = Report { urls, messages: vec![message], ..Report::default() };
    if options.output.is_structured() {
        return options.output.print(&[report]);
    }
    report.print();
    Ok(())
}
