//! Sizes of local volumes, as the cluster sees them: the space of the node, and the report on each volume.

use std::collections::BTreeMap;
use std::io;

use rules::volume_space::{VOLUME_QUOTAS, VOLUME_SPACE};
use rules::volume_usage::{Report, Reports, Sizes};
use rustix::fs::statvfs;

use super::kept::KeptVolumes;
use super::local;
use crate::volumes::layout::Layout;
use crate::volumes::usage::quota;

impl KeptVolumes {
    /// Returns the annotations in which the Node publishes its space: the disk, without the part that evictions keep free.
    pub fn node_annotations(&self) -> io::Result<BTreeMap<String, String>> {
        let dir = self.layout.local_volumes();
        let disk = statvfs(&dir)?;
        let bytes = disk.f_blocks * disk.f_frsize;
        let reserve = self.monitored_reserve()?.map_or(0, |reserve| reserve(bytes, disk.f_files).0);
        // Some file systems in memory report no size.
        let space = if bytes == 0 { u64::MAX } else { bytes.saturating_sub(reserve) };
        Ok(BTreeMap::from([
            (VOLUME_SPACE.to_owned(), space.to_string()),
            (VOLUME_QUOTAS.to_owned(), quota::is_available(&dir).to_string()),
        ]))
    }

    /// Records the sizes of volumes, sets the quotas of those that are enforced, and reports their usage.
    pub async fn apply_sizes(&self, sizes: Sizes) -> io::Result<Reports> {
        let layout = self.layout.clone();
        // A disk that hangs takes one thread, however often the request is repeated.
        let turn = self.sizes_turn.clone().lock_owned().await;
        let work = move || {
            let _turn = turn;
            apply(&layout, sizes)
        };
        crate::common::blocking::run_apart(work).await?
    }
}

fn apply(layout: &Layout, sizes: Sizes) -> io::Result<Reports> {
    let disk = statvfs(layout.local_volumes())?;
    let disk_free_bytes = disk.f_bavail * disk.f_frsize;
    let dirs = sizes.keys().map(|name| local::volume_dir(layout, name)).collect::<io::Result<Vec<_>>>()?;
    let mut reports = Reports::new();
    for ((name, size), dir) in sizes.into_iter().zip(&dirs) {
        layout.meter.set_size(dir, size.bytes);
        let limited = if size.enforced { quota::limit(dir, size.bytes) } else { Ok(()) };
        let quota_problem = limited.err().map(|error| error.to_string());
        reports.insert(name, Report { used_bytes: None, disk_free_bytes, quota_problem });
    }
    for (report, usage) in reports.values_mut().zip(layout.meter.usage(&dirs)) {
        report.used_bytes = usage.map(|usage| usage.used_bytes);
    }
    Ok(reports)
}
