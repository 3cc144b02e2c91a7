//! Selects the object of `trireme history` and `trireme undo`.

use crate::{Cluster, ObjectName};
use anyhow::{Context, Result, anyhow, bail};
use api::Status;
use terminal::connection::Connection;

/// Options that both commands have.
#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Selection<C: Connection> {
    /// Namespace of the object [default: that of the kubeconfig's context, else default].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// Show the values of Secrets in diffs.
    #[arg(long)]
    pub show_secrets: bool,
    #[command(flatten)]
    target: C,
}

impl<C: Connection> Selection<C> {
    pub(super) async fn connect(&self) -> Result<Cluster> {
        // The namespace and the cluster must come from one reading of the kubeconfig.
        self.target.namespace(self.namespace.as_deref())?;
        Cluster::discover(self.target.client()?).await.map_err(error)
    }

    /// Returns the namespace whose deleted objects are listed, or `None` for all.
    pub(super) fn list_namespace(&self, wants_all: bool) -> Result<Option<&str>> {
        let omitted = "deleted namespaces and all other deleted objects";
        self.target.list_namespace(self.namespace.as_deref(), wants_all, omitted)
    }

    /// Resolves `KIND/NAME` or `KIND NAME`.
    pub(super) fn object(&self, cluster: &Cluster, words: &[String]) -> Result<ObjectName> {
        let joined = words.join("/");
        let parts = joined.split_once('/').filter(|(_, name)| !name.is_empty() && !name.contains('/'));
        let Some((kind, name)) = parts else { bail!("name one object as KIND/NAME, such as deploy/web") };
        let namespace = self.target.namespace(self.namespace.as_deref())?;
        let object = cluster.resolve(kind, namespace, name);
        object.with_context(|| format!("unknown kind {kind:?}: kubectl api-resources lists the kinds"))
    }
}

/// Returns the error for a refused request.
pub(super) fn error(status: Status) -> anyhow::Error {
    match status.is_unknown_path() && status.details.is_some() {
        true => anyhow!("the server has no history for this kind"),
        false => anyhow!("{}", super::diff::printable(&status.message)),
    }
}

pub(super) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    // A second thread: reading a backup blocks the first one while a download continues.
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}
