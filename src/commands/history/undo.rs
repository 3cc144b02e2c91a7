//! `trireme undo`: shows what would go back, asks, and does it.

use std::path::PathBuf;

use anyhow::{Result, bail};
use undo::{Cluster, ObjectName, Outcome, Request};

use super::backup;
use super::diff::{printable, unified};
use super::object::{Selection, error, runtime};
use crate::support::confirm;

/// Options of `trireme undo`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Object, such as deploy/web or namespace/shop.
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required = true)]
    object: Vec<String>,
    /// Go back to the state before this revision of `trireme history` [default: the last change or deletion].
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Restore the missing objects of a namespace from this backup: a path or an S3 URL.
    #[arg(long, value_name = "BACKUP", conflicts_with = "revision")]
    from_backup: Option<String>,
    /// File with the private key of an encrypted backup.
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    key_file: Option<PathBuf>,
    /// Only show what would change.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    selection: Selection,
}

/// Runs the command. Fails if something could not be restored.
pub fn run(options: &Options) -> Result<()> {
    runtime()?.block_on(async {
        let cluster = options.selection.connect().await?;
        let object = options.selection.object(&cluster, &options.object)?;
        let outcome = match &options.from_backup {
            Some(path) => from_backup(&cluster, &object, path, options).await?,
            None => from_history(&cluster, &object, options).await?,
        };
        let Some(outcome) = outcome else { return Ok(()) };
        println!();
        print_objects(&outcome, "Restored", "Not restored");
        match outcome.failed.len() {
            0 if outcome.restored.is_empty() => println!("Changed {object} back."),
            0 => {}
            _ => bail!("the restore is incomplete: see \"Not restored\" above"),
        }
        Ok(())
    })
}

async fn from_history(cluster: &Cluster, object: &ObjectName, options: &Options) -> Result<Option<Outcome>> {
    let request = Request { revision: options.revision, dry_run: true, resource_version: None };
    let plan = undo::undo(cluster, object, &request).await.map_err(error)?;
    if !is_confirmed(&plan, options)? {
        return Ok(None);
    }
    let request =
        Request { revision: plan.revision, dry_run: false, resource_version: plan.resource_version };
    let mut outcome = undo::undo(cluster, object, &request).await.map_err(error)?;
    outcome.warnings.retain(|warning| !plan.warnings.contains(warning));
    Ok(Some(outcome))
}

async fn from_backup(
    cluster: &Cluster,
    object: &ObjectName,
    path: &str,
    options: &Options,
) -> Result<Option<Outcome>> {
    if !object.is_core("namespaces") {
        bail!("--from-backup restores a namespace: name it as namespace/NAME");
    }
    let (deleted, unreadable) = backup::read_namespace(path, options.key_file.as_ref(), &object.name).await?;
    let restore = async |dry_run| {
        let mut outcome = Outcome::default();
        unreadable.iter().for_each(|(name, reason)| outcome.fail(name, reason));
        undo::restore(cluster, &deleted, dry_run, &mut outcome).await.map_err(error).map(|()| outcome)
    };
    if !is_confirmed(&restore(true).await?, options)? {
        return Ok(None);
    }
    Ok(Some(restore(false).await?))
}

/// Prints the plan, and returns whether to carry it out.
fn is_confirmed(plan: &Outcome, options: &Options) -> Result<bool> {
    print!("{}", unified(&plan.before, &plan.after, options.selection.show_secrets)?);
    print_objects(plan, "To restore", "Cannot be restored");
    if plan.before == plan.after && plan.restored.is_empty() {
        if !plan.failed.is_empty() {
            bail!("nothing can be restored");
        }
        println!("Nothing to undo.");
        return Ok(false);
    }
    if !options.dry_run && !options.yes {
        confirm::ask("yes")?;
    }
    Ok(!options.dry_run)
}

fn print_objects(outcome: &Outcome, restored: &str, failed: &str) {
    let mut lines = Vec::new();
    lines.extend((!outcome.restored.is_empty()).then(|| format!("{restored}:")));
    lines.extend(outcome.restored.iter().map(|one| match one.notes.as_slice() {
        [] => format!("  {}", one.object),
        notes => format!("  {} ({})", one.object, notes.join("; ")),
    }));
    lines.extend((!outcome.failed.is_empty()).then(|| format!("{failed}:")));
    lines.extend(outcome.failed.iter().map(|one| format!("  {}: {}", one.object, one.reason)));
    lines.iter().chain(&outcome.warnings).for_each(|line| println!("{}", printable(line)));
}
