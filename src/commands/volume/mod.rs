//! `trireme volume`: lists, backs up, restores and moves local volumes.
//!
//! Invariant: a command only records requests in the API. The servers do the work, and continue if it is interrupted.
//!
//! `inventory` reads volumes and backups, also for `trireme status`; `list` prints them. `backup`, `restore` (one claim), `lost`
//! (the volumes of lost nodes) and `transfer` make requests, and `follow` waits for their results.

mod backup;
mod follow;
pub(super) mod inventory;
mod list;
mod lost;
mod restore;
#[cfg(test)]
pub(super) mod tests;
mod transfer;

use anyhow::{Result, ensure};

use crate::commands::admin::connect::Target;
use crate::support::output::OutputFormat;
use crate::support::requests::api_error;
use inventory::Inventory;

/// Subcommands of `trireme volume`.
#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// List the local volumes with their nodes, usage and last backups.
    #[command(visible_alias = "get", alias = "ls")]
    List(ListOptions),
    /// List the backups of volumes, also of deleted ones.
    Backups(ListOptions),
    /// Back up a volume now.
    Backup {
        /// Name of the claim [default: all claims that ask for backups].
        claim: Option<String>,
        /// Include all namespaces, even if the kubeconfig's context names one.
        #[arg(long, short = 'A', conflicts_with_all = ["namespace", "claim"])]
        all_namespaces: bool,
        #[command(flatten)]
        scope: Scope,
    },
    /// Restore one claim, or the volumes of lost nodes, from backups.
    Restore(RestoreOptions),
    /// Move a volume to another node. Its pods are evicted for the last part of the copy.
    Move {
        /// Name of the claim.
        claim: String,
        /// Node that gets the volume [default: the scheduler selects one].
        #[arg(long, value_name = "NODE")]
        to_node: Option<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Cancel the move or restore of a volume. It keeps its present data.
    Cancel {
        /// Name of the claim.
        claim: String,
        #[command(flatten)]
        scope: Scope,
    },
}

/// Selects the cluster and the namespace.
#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct Scope {
    /// Namespace [default: that of the kubeconfig's context, else default for a named claim, else all].
    #[arg(long, short)]
    namespace: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Options of the lists.
#[derive(clap::Args, Debug)]
pub struct ListOptions {
    /// Show only this claim.
    claim: Option<String>,
    /// Include all namespaces, even if the kubeconfig's context names one.
    #[arg(long, short = 'A', conflicts_with_all = ["namespace", "claim"])]
    all_namespaces: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    #[command(flatten)]
    scope: Scope,
}

/// Options of `trireme volume restore`.
#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("mode").required(true).args(["to", "in_place", "node", "all"])))]
pub struct RestoreOptions {
    /// Name of the claim. With --to, it may be a deleted one.
    #[arg(required_unless_present_any = ["node", "all"], conflicts_with_all = ["node", "all"])]
    claim: Option<String>,
    /// Create a claim with this name, and leave the original as it is.
    #[arg(long, value_name = "NEW")]
    to: Option<String>,
    /// Replace the data of the claim, and delete its pods.
    #[arg(long)]
    in_place: bool,
    /// Restore the volumes that were lost with this node, in all namespaces unless -n names one.
    #[arg(long, value_name = "LOST")]
    node: Option<String>,
    /// The same for all nodes, as after the restore of a cluster onto new machines.
    #[arg(long)]
    all: bool,
    /// ID of the backup, or its beginning [default: the newest one].
    #[arg(long, value_name = "ID", conflicts_with_all = ["node", "all"])]
    backup: Option<String>,
    /// Node that gets the data [default: the volume's own if it is ready, else the scheduler selects one].
    #[arg(long, value_name = "NODE", conflicts_with = "to")]
    to_node: Option<String>,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    scope: Scope,
}

impl Scope {
    /// Connects, and reads the volumes and backups of one claim, of a namespace or of the cluster.
    async fn read(&self, claim: Option<&str>, wants_all: bool) -> Result<(kube::Client, Inventory)> {
        let flag = self.namespace.as_deref();
        let namespace = match claim {
            Some(_) => Some(self.target.namespace(flag)?),
            None => self.target.list_namespace(flag, wants_all, "the volumes of the others")?,
        };
        let client = self.target.client()?;
        let inventory = Inventory::read(&client).await?.narrow(namespace, claim);
        inventory.damaged.iter().for_each(|line| eprintln!("Warning: {line}"));
        Ok((client, inventory))
    }

    /// Like [`Scope::read`], but refuses a server that would store a request and leave it until its upgrade.
    async fn read_for_request(
        &self,
        claim: Option<&str>,
        wants_all: bool,
    ) -> Result<(kube::Client, Inventory)> {
        let (client, inventory) = self.read(claim, wants_all).await?;
        let version = client.apiserver_version().await.map_err(api_error)?.git_version;
        let release = api::trireme_version(&version);
        ensure!(
            release.is_some_and(|release| base::Version::current().check_beside(release).is_ok()),
            "the server runs {version:?}: this command needs servers of this or the previous release of Trireme"
        );
        Ok((client, inventory))
    }
}

/// Runs the command.
pub fn run(action: Action) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(dispatch(action))
}

async fn dispatch(action: Action) -> Result<()> {
    match action {
        Action::List(ListOptions { claim, all_namespaces, output, scope }) => {
            list::volumes(&scope.read(claim.as_deref(), all_namespaces).await?.1, output)
        }
        Action::Backups(ListOptions { claim, all_namespaces, output, scope }) => {
            list::backups(&scope.read(claim.as_deref(), all_namespaces).await?.1, output)
        }
        Action::Backup { claim, all_namespaces, scope } => {
            let (client, inventory) = scope.read_for_request(claim.as_deref(), all_namespaces).await?;
            backup::run(&client, &inventory, claim.is_some()).await
        }
        Action::Restore(options) => {
            let scope = &options.scope;
            let (client, inventory) =
                scope.read_for_request(options.claim.as_deref(), scope.namespace.is_none()).await?;
            transfer::check_node(&client, options.to_node.as_deref()).await?;
            match &options.to {
                Some(name) => restore::beside(&client, &inventory, name, &options).await,
                None if options.in_place => restore::in_place(&client, &inventory, &options).await,
                None => lost::run(&client, &inventory, &options).await,
            }
        }
        Action::Move { claim, to_node, scope } => {
            let (client, inventory) = scope.read_for_request(Some(&claim), false).await?;
            transfer::move_volume(&client, inventory.named_volume()?, to_node.as_deref()).await
        }
        Action::Cancel { claim, scope } => {
            let (client, inventory) = scope.read_for_request(Some(&claim), false).await?;
            transfer::cancel(&client, inventory.named_volume()?).await
        }
    }
}
