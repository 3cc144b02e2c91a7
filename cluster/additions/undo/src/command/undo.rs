//! `trireme undo`: shows what would go back, asks, and does it.

use std::path::PathBuf;

use crate::{Existing, LeftOut, Need, ObjectName, Outcome, Plan, Request, Source};
use anyhow::{Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use terminal::connection::Connection;

use super::backup;
use super::diff::{printable, unified};
use super::object::{Selection, error, runtime};
use terminal::confirm;

/// Options of `trireme undo`.
#[derive(clap::Args, Debug)]
pub struct Options<C: Connection> {
    /// Object, such as deploy/web or namespace/shop.
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required = true)]
    object: Vec<String>,
    /// Go back to the state before this revision of `trireme history` [default: the last change or deletion].
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Restore the missing objects of a namespace from this backup: a path or an S3 URL. Lost local volumes come from their own backups.
    #[arg(long, value_name = "BACKUP", conflicts_with = "revision")]
    from_backup: Option<String>,
    /// File with private keys for the backup [default: backup.key of the data directory that the backup is in].
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    key_file: Option<PathBuf>,
    /// Restore under this name, beside the original. Local volumes are copied.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Restore into a namespace that has the name of the deleted one, but another UID.
    #[arg(long)]
    into_new_namespace: bool,
    /// Give existing claims their old volumes, and restart their pods. Their present volumes are kept as deleted volumes.
    #[arg(long)]
    swap_volumes: bool,
    /// Keep or replace existing objects that differ from the deleted ones [default: refuse; keep with --from-backup].
    #[arg(long, value_name = "ACTION", value_parser = existing_parser())]
    existing: Option<Existing>,
    /// Restore the other objects if some are blocked.
    #[arg(long)]
    partial: bool,
    /// Only check and show the plan. The exit status is the one that the undo would have.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    selection: Selection<C>,
}

fn existing_parser() -> impl TypedValueParser<Value = Existing> {
    PossibleValuesParser::new(["keep", "replace"])
        .map(|word| if word == "keep" { Existing::Keep } else { Existing::Replace })
}

/// Runs the command. Fails unless everything is back.
pub fn run<C: Connection>(options: &Options<C>) -> Result<()> {
    let undone = runtime()?.block_on(plan_and_execute(options));
    let Some((object, outcome)) = undone.inspect_err(|error| {
        // A declined confirmation says it itself.
        if !error.is::<confirm::Unconfirmed>() {
            println!("Nothing was changed.");
        }
    })?
    else {
        return Ok(());
    };
    println!();
    print_objects(&outcome, "Restored", "Not restored");
    match outcome.failed.len() {
        0 if outcome.restored.is_empty() => println!("Changed {} back.", printable(&object.with_namespace())),
        0 => {}
        _ => bail!("the restore is incomplete: see \"Not restored\" above"),
    }
    Ok(())
}

/// Returns the result, if the plan was executed. Fails only if nothing was changed.
async fn plan_and_execute<C: Connection>(options: &Options<C>) -> Result<Option<(ObjectName, Outcome)>> {
    let cluster = options.selection.connect().await?;
    let object = options.selection.object(&cluster, &options.object)?;
    let saved = match &options.from_backup {
        Some(_) if !object.is_namespace() => {
            bail!("--from-backup restores a namespace: name it as namespace/NAME")
        }
        Some(path) => Some(backup::read_namespace(path, options.key_file.as_ref(), &object.name).await?),
        None => None,
    };
    let request = Request {
        revision: options.revision,
        new_name: options.new_name.clone(),
        into_new_namespace: options.into_new_namespace,
        swap_volumes: options.swap_volumes,
        existing: options.existing,
        partial: options.partial,
        ..Request::default()
    };
    let source = saved.as_ref().map_or(Source::History(&object), Source::Backup);
    let mut plan = Plan::new(&cluster, source, &request).await.map_err(error)?;
    print_plan(&object, &plan.outcome, options)?;
    if !has_work(&plan.outcome, options.dry_run)? {
        return Ok(None);
    }
    if !options.yes {
        confirm::ask("yes")?;
        plan = plan.refresh(&cluster).await.map_err(error)?;
    }
    // These have been printed.
    plan.outcome.warnings.clear();
    plan.outcome.skipped.clear();
    let outcome = plan.execute(&cluster).await.map_err(error)?;
    Ok(Some((object, outcome)))
}

/// Returns whether to execute the plan. Fails if it is refused, or if the command ends here and something is missing.
fn has_work(plan: &Outcome, is_dry_run: bool) -> Result<bool> {
    if !plan.needs.is_empty() {
        let advice: Vec<_> = plan.needs.iter().map(|need| advice(*need)).collect();
        bail!("the restore is blocked. To go on, repeat the command with:\n  {}", advice.join("\n  "));
    }
    let is_complete = plan.failed.is_empty() && plan.blocked.is_empty();
    match (plan.before == plan.after && plan.restored.is_empty(), is_complete) {
        (true, true) => println!("Nothing to undo."),
        (true, false) => bail!("nothing can be restored"),
        (false, false) if is_dry_run => bail!("the restore would be incomplete"),
        (false, _) => return Ok(!is_dry_run),
    }
    Ok(false)
}

fn advice(need: Need) -> &'static str {
    match need {
        Need::IntoNewNamespace => {
            "--into-new-namespace     if it belongs to the same tenant. Otherwise restore the old namespace with --as NAME"
        }
        Need::SwapVolumes => {
            "--swap-volumes           to give the claims their old data, and restart their pods"
        }
        Need::Existing => {
            "--existing keep|replace  to keep the differing objects, or to give them their old contents"
        }
        Need::Partial => {
            "--partial                to leave out the blocked objects, unless you can remove the cause"
        }
    }
}

fn print_plan<C: Connection>(object: &ObjectName, plan: &Outcome, options: &Options<C>) -> Result<()> {
    for change in &plan.changes {
        let noun = if change.verb == "delete" { "deletion" } else { "change" };
        let line = format!(
            "Undo the {noun} of {} by {} at {} (revision {}).",
            object.with_namespace(),
            change.user,
            change.time,
            change.revision
        );
        println!("{}", printable(&line));
    }
    if let Some(name) = &options.new_name {
        println!("It is restored under the name {name}.");
    }
    print!("{}", unified(&plan.before, &plan.after, options.selection.show_secrets)?);
    print_objects(plan, "To restore", "Cannot be restored");
    Ok(())
}

fn print_objects(outcome: &Outcome, restored: &str, failed: &str) {
    let mut lines = Vec::new();
    lines.extend((!outcome.restored.is_empty()).then(|| format!("{restored}:")));
    lines.extend(outcome.restored.iter().map(|one| match one.notes.as_slice() {
        [] => format!("  {}", one.object),
        notes => format!("  {} ({})", one.object, notes.join("; ")),
    }));
    for (title, list) in
        [("Skipped", &outcome.skipped), (failed, &outcome.failed), ("Blocked", &outcome.blocked)]
    {
        lines.extend((!list.is_empty()).then(|| format!("{title}:")));
        lines.extend(list.iter().map(|LeftOut { object, reason }| format!("  {object}: {reason}")));
    }
    lines.iter().chain(&outcome.warnings).for_each(|line| println!("{}", printable(line)));
}
