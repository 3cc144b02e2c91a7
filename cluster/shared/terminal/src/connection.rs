//! The options of a command that select a cluster. The program defines them, and a feature's command includes them.

use anyhow::Result;

/// Options that select a cluster and a namespace.
pub trait Connection: clap::Args + std::fmt::Debug {
    /// Returns a client of the cluster. Must be called within a tokio runtime.
    fn client(&self) -> Result<kube::Client>;

    /// Returns the namespace of a named object. Call it before connecting.
    fn namespace<'a>(&'a self, flag: Option<&'a str>) -> Result<&'a str>;

    /// Returns the namespace of a list, or `None` for all. `omitted` names what `-A` would add. Call it before connecting.
    fn list_namespace<'a>(
        &'a self,
        flag: Option<&'a str>,
        wants_all: bool,
        omitted: &str,
    ) -> Result<Option<&'a str>>;
}
