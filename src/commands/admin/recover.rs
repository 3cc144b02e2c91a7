//! `trireme admin recover`: recovers a cluster that lost its quorum permanently, from the remaining data directories.

use std::path::PathBuf;

use anyhow::{Result, bail};
use store::files::offline::{self, Recovery, Replica, StoppedReplica};

use super::new_cluster::now_ms;

/// Options of `trireme admin recover`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Data directory of a remaining server, which must be stopped (repeatable: the newest one is used).
    #[arg(long = "data-dir", value_name = "DIR", required = true)]
    data_dirs: Vec<PathBuf>,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
}

/// Inspects the data directories, prints the plan, asks for confirmation and recovers the cluster.
pub fn run(options: &Options) -> Result<()> {
    let mut found: Vec<(PathBuf, StoppedReplica)> = Vec::new();
    for dir in &options.data_dirs {
        let store = dir.join("store");
        let was_interrupted = offline::interrupted_recovery(&store).is_some();
        match offline::inspect(&store) {
            Ok(stopped) => {
                if was_interrupted {
                    host::member_file::record_member(dir, stopped.replica.id, true)?;
                }
                found.push((dir.clone(), stopped));
            }
            Err(store::OpenError::Locked { .. }) => {
                bail!("the server of {} is running: stop it first", dir.display())
            }
            Err(error) => println!("Skipping {}: {error}", dir.display()),
        }
    }
    let replicas: Vec<Replica> = found.iter().map(|(_, stopped)| stopped.replica.clone()).collect();
    let Some(plan) = offline::plan(&replicas) else {
        bail!("none of the directories contains the data of a member");
    };
    let dirs: Vec<&PathBuf> = found.iter().map(|(dir, _)| dir).collect();
    println!("{}", describe(&dirs, &replicas, &plan));
    if !options.yes {
        terminal::confirm::ask("recover")?;
    }
    let (dir, stopped) = found.swap_remove(plan.newest);
    drop(found);
    let id = host::member_file::new_member_id();
    let (backup, summary) = offline::recover(stopped, id, now_ms())?;
    host::member_file::record_member(&dir, id, true)?;
    println!(
        "\nRecovered: {} contains the only member ({id}) of the cluster, at revision {}.\nThe previous data is in {}: \
         remove it when the cluster works.",
        dir.display(),
        summary.revision,
        backup.display()
    );
    println!(
        "\nStart its server. Then, for each other server: delete its data directory, create a token here with\n    trireme \
         admin token create --role server --data-dir {}\nand start it with --join and that token.\n(In a local cluster, \
         delete the directories of the other servers and run `trireme local up`.)",
        dir.display()
    );
    Ok(())
}

/// Formats the inspected replicas and the plan for the user.
fn describe(dirs: &[&PathBuf], replicas: &[Replica], plan: &Recovery) -> String {
    let mut lines = vec!["Found:".to_owned()];
    for (dir, replica) in dirs.iter().zip(replicas) {
        lines.push(format!(
            "  {}: member {}, log up to entry {} of term {}",
            dir.display(),
            replica.id,
            replica.last,
            replica.term
        ));
    }
    lines.push(format!("\n{} has the newest log.", dirs[plan.newest].display()));
    let missing = plan.missing.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    lines.push(match (plan.may_lose, plan.missing.is_empty()) {
        (false, true) => "No acknowledged write is lost: all voters are present.".to_owned(),
        (false, false) => format!(
            "No acknowledged write is lost: the missing members ({missing}) are no quorum without those present."
        ),
        (true, _) => format!(
            "WRITES MAY BE LOST: the missing members ({missing}) are a quorum without those present. Writes that they \
             acknowledged after entry {} are lost.",
            replicas[plan.newest].last
        ),
    });
    lines.push(
        "A new cluster with one member is created from it, at a higher revision, so that clients list again. Never start \
         the other servers of the old cluster with their current data: clients would see two clusters."
            .to_owned(),
    );
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_losses_are_reported() {
        let replica = |id, last| Replica {
            path: "/d/store".into(),
            id,
            term: 3,
            last,
            committed: last,
            voters: vec![[1, 2, 3].into()],
        };
        let dir = PathBuf::from("/d");
        let one = [replica(1, 40)];
        let plan = offline::plan(&one).unwrap();
        let text = describe(&[&dir], &one, &plan);
        assert!(
            text.contains("WRITES MAY BE LOST") && text.contains("2, 3") && text.contains("entry 40"),
            "{text}"
        );
        let two = [replica(1, 40), replica(2, 41)];
        let plan = offline::plan(&two).unwrap();
        let text = describe(&[&dir, &dir], &two, &plan);
        assert!(text.contains("No acknowledged write is lost") && text.contains("members (3)"), "{text}");
        let all = [replica(1, 40), replica(2, 41), replica(3, 41)];
        let plan = offline::plan(&all).unwrap();
        assert!(describe(&[&dir, &dir, &dir], &all, &plan).contains("all voters are present"));
    }
}
