//! Power failures within restore and recovery: at each of their disk operations, and right after their end. As an
//! administrator would, the simulator then repeats the command.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use store::files::offline;
use store::{Consistency, Disk, Limits, MemberId, OpenError, View};

use super::cluster::{Crash, DATA_DIR, SimCluster};
use super::disk::SimDisk;
use super::process::SimProcess;
use super::world::{EPOCH_MS, World};

/// Restore or recovery on a disk, with the ID of the new member.
type Command<'a> = &'a dyn Fn(Arc<dyn Disk>, MemberId) -> Result<(), OpenError>;

/// Restores a snapshot of the cluster and recovers its leader's disk. Both must give the objects of the cluster.
pub(super) async fn check(cluster: &SimCluster) -> Result<(), String> {
    // Until the last writes of the clients are applied.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let leader = cluster.leader().ok_or("no leader")?;
    let expected = leader.store.view(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
    let stream = leader.store.snapshot().await.map_err(|error| error.to_string())?;
    let snapshot = stream.try_collect::<Vec<Bytes>>().await.map_err(|error| error.to_string())?.concat();
    cluster.ids().into_iter().for_each(|id| cluster.crash(id, Crash::PowerFailure));
    let dir = Path::new(DATA_DIR);
    let restore = |disk: Arc<dyn Disk>, id| {
        // The first attempt may have completed just before the power failure.
        disk.remove_dir(dir).map_err(|error| OpenError::Config { problem: error.to_string() })?;
        offline::restore_on(disk, Path::new("backup"), &mut snapshot.as_slice(), dir, id, EPOCH_MS).map(drop)
    };
    let recover = |disk, id| offline::recover(offline::inspect_on(disk, dir)?, id, EPOCH_MS).map(drop);
    let empty = SimDisk::new(&cluster.world, 0);
    let remains = cluster.disk(leader.process.member).ok_or("no disk")?;
    for (name, image, command) in
        [("restore", empty, &restore as Command<'_>), ("recovery", remains, &recover)]
    {
        for operation in 1.. {
            let world = World::new(cluster.world.seed << 16 | operation);
            match interrupt(world, &image, command, operation, &expected).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(problem) => {
                    return Err(format!("{name} with a power failure at operation {operation}: {problem}"));
                }
            }
        }
    }
    Ok(())
}

/// Runs the command on a copy of a disk until this operation, and again if it has failed. Returns whether it has.
async fn interrupt(
    world: Arc<World>,
    image: &SimDisk,
    command: Command<'_>,
    operation: u64,
    expected: &View,
) -> Result<bool, String> {
    const FIRST: MemberId = 100;
    const SECOND: MemberId = 101;
    let disk = SimDisk::new(&world, 0);
    let open = |id| disk.for_process(&world, &Arc::new(SimProcess::new(id)));
    disk.copy_from(image);
    disk.kill_after_operations(operation);
    let was_interrupted = command(open(FIRST), FIRST).is_err();
    disk.cancel_kill();
    disk.power_failure();
    if was_interrupted {
        // A directory that has its name is complete.
        match offline::inspect_on(open(FIRST), Path::new(DATA_DIR)).map(|stopped| stopped.replica.id) {
            Ok(FIRST) => compare(&world, &disk, FIRST, expected).await?,
            Ok(_) | Err(OpenError::Unusable { .. }) => {}
            Err(error) => return Err(error.to_string()),
        }
        command(open(SECOND), SECOND).map_err(|error| error.to_string())?;
        disk.power_failure();
    }
    compare(&world, &disk, if was_interrupted { SECOND } else { FIRST }, expected).await?;
    Ok(was_interrupted)
}

/// Starts a member on a copy of the disk, and compares its objects, except those that expire.
async fn compare(world: &Arc<World>, disk: &SimDisk, id: MemberId, expected: &View) -> Result<(), String> {
    let limits = Limits { segment_bytes: 64 << 10, ..Limits::default() };
    let cluster = SimCluster::new(world.clone(), limits, store::DEFAULT_HISTORY);
    cluster.add(id);
    cluster.disk(id).ok_or("no disk")?.copy_from(disk);
    cluster.start(id).await.map_err(|error| error.to_string())?;
    let store = cluster.running(id).ok_or("the member is not running")?.store;
    // Until it has elected itself.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let found = store.view(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
    cluster.exclude(id);
    let objects =
        |view: &View| view.range("/", None).filter(|object| object.expires_ms.is_none()).collect::<Vec<_>>();
    if objects(&found) == objects(expected) { Ok(()) } else { Err("the objects differ".to_owned()) }
}
