//! Compares the disks of a node with its eviction thresholds.

use std::path::Path;

use agent::{Signal, Threshold};
use anyhow::Result;
use host::data_dir::runtime_root;
use rules::volume_usage::format_bytes;

use super::finding::Finding;
use crate::daemons::agent::Settings;

/// Space above a threshold that a few images or an upgrade can take.
const MARGIN_BYTES: u64 = 1 << 30;

const HARD_REMEDY: &str = "Make room, or lower the threshold in agent.yaml. A list replaces all defaults, so keep one for memory: \
    `evictionHard: [memory.available<100Mi, nodefs.available<1Gi, nodefs.inodesFree<1%, imagefs.available<1Gi, imagefs.inodesFree<1%]`";
const SOFT_REMEDY: &str = "Make room, or lower the threshold in evictionSoft of agent.yaml";

/// Returns a warning for each threshold that a disk has reached, or almost.
pub fn check(agent: &Settings) -> Result<Vec<Finding>> {
    if agent.add_ons.is_network_only {
        return Ok(Vec::new());
    }
    let thresholds = agent.machine.eviction()?.thresholds;
    Ok(thresholds.iter().filter_map(|threshold| check_disk(threshold, &agent.data_dir)).collect())
}

fn check_disk(threshold: &Threshold, data_dir: &Path) -> Option<Finding> {
    let dir = match threshold.signal {
        Signal::NodeFsAvailable | Signal::NodeFsInodesFree => data_dir.to_owned(),
        Signal::ImageFsAvailable | Signal::ImageFsInodesFree => runtime_root(data_dir),
        _ => return None,
    };
    // The check of the machine reports a disk that cannot be read.
    let disk =
        rustix::fs::statvfs(dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."))).ok()?;
    let shortage = match counts_inodes(threshold) {
        true => shortage(threshold, disk.f_favail, disk.f_files),
        false => shortage(threshold, disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize),
    }?;
    let remedy = if threshold.grace.is_zero() { HARD_REMEDY } else { SOFT_REMEDY };
    Some(Finding::warning("disk pressure", format!("{}: {shortage}", dir.display()), remedy))
}

fn counts_inodes(threshold: &Threshold) -> bool {
    matches!(threshold.signal, Signal::NodeFsInodesFree | Signal::ImageFsInodesFree)
}

/// Describes a disk that is below the threshold or close to it.
fn shortage(threshold: &Threshold, available: u64, capacity: u64) -> Option<String> {
    let minimum = threshold.minimum.of(capacity);
    let is_inodes = counts_inodes(threshold);
    let effect = match available.checked_sub(minimum) {
        // Btrfs, for example, has no fixed number of inodes.
        _ if capacity == 0 => return None,
        None => "the node evicts its pods and accepts no new ones",
        Some(spare) if !is_inodes && spare < MARGIN_BYTES => "the node is close to evicting its pods",
        Some(_) => return None,
    };
    let [available, minimum] =
        [available, minimum].map(|n| if is_inodes { n.to_string() } else { format_bytes(n) });
    Some(format!("{} is {available} and its threshold is {minimum}, so {effect}", threshold.signal.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_reported_below_a_threshold_and_close_to_it() {
        const GIB: u64 = 1 << 30;
        for (setting, available, capacity, expected) in [
            ("imagefs.available<15%", 151 * GIB, 1000 * GIB, None),
            ("imagefs.available<15%", 150 * GIB, 1000 * GIB, Some("close to evicting")),
            (
                "imagefs.available<15%",
                120 * GIB,
                1000 * GIB,
                Some("is 120Gi and its threshold is 150Gi, so the node evicts"),
            ),
            ("nodefs.available<1Gi", 2 * GIB, 1000 * GIB, None),
            ("nodefs.available<1Ti", 10 * GIB, 10 * GIB, Some("evicts")),
            ("nodefs.inodesFree<5%", 50, 1000, None),
            ("nodefs.inodesFree<5%", 49, 1000, Some("nodefs.inodesFree is 49 and its threshold is 50")),
            ("nodefs.inodesFree<100", 0, 0, None),
        ] {
            let options = agent::EvictionOptions { hard: vec![setting.into()], ..Default::default() };
            let found = shortage(&options.read().unwrap().thresholds[0], available, capacity);
            assert_eq!(found.is_some(), expected.is_some(), "{setting}, {available}: {found:?}");
            assert!(found.iter().zip(expected).all(|(found, part)| found.contains(part)), "{found:?}");
        }
    }
}
