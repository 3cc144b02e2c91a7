//! Resource limits for cgroup v1 and v2: their control files, and their repair.

use std::io;
use std::path::Path;

use super::{Group, Hierarchy, Level, Mode, layout};
use crate::spec::Resources;
use crate::sys::write_control;

const DEFAULT_PERIOD_US: u64 = 100_000;
/// Minimum CPU quota that the kernel accepts, in microseconds.
const MIN_QUOTA_US: i64 = 1_000;
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
const MAX_WEIGHT: u64 = 10_000;
const MEMORY_V1: &str = "memory.limit_in_bytes";
const MEMORY_AND_SWAP_V1: &str = "memory.memsw.limit_in_bytes";

/// Name of a control file, and its content.
type Setting = (String, String);

impl Group<'_> {
    /// Creates the cgroup of a pod or a container, with its limits. It gets no huge pages besides these.
    pub fn create_with(&self, resources: &Resources) -> io::Result<()> {
        self.create()?;
        if let Some((hierarchy, dir)) = self.dirs().find(|(hierarchy, _)| self.has_hugetlb(hierarchy)) {
            if self.layout.mode == Mode::Hybrid && hierarchy.is_v2() {
                layout::delegate_to(hierarchy, &self.path)?;
            }
            for entry in std::fs::read_dir(&dir)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                if name.starts_with("hugetlb.")
                    && (name.ends_with(".max") || name.ends_with(".limit_in_bytes"))
                {
                    set(&dir, &name, "0")?;
                }
            }
        }
        self.limit(resources)
    }

    /// Applies limits; absent ones are left unchanged.
    pub fn limit(&self, resources: &Resources) -> io::Result<()> {
        for (hierarchy, dir) in self.dirs() {
            let resources = self.share_of(hierarchy, resources);
            if hierarchy.is_v2() && !resources.huge_pages.is_empty() {
                layout::delegate_to(hierarchy, &self.path)?;
            }
            apply(hierarchy, &dir, self.level, &resources)?;
        }
        Ok(())
    }

    /// Applies limits if the cgroup exists and has other ones; returns whether it had. A memory limit waits until the
    /// usage is below it, because the kernel would kill processes.
    pub fn repair(&self, resources: &Resources) -> io::Result<bool> {
        if self.layout.mode == Mode::V2 {
            for (hierarchy, dir) in self.dirs() {
                let lacks_controller =
                    ["cpu.weight", "memory.max"].iter().any(|file| !dir.join(file).exists());
                if lacks_controller && dir.is_dir() {
                    layout::delegate_to(hierarchy, &self.path)?;
                }
            }
        }
        if self.has_limits(resources) {
            return Ok(false);
        }
        let used = if self.lacks_accounting() {
            0
        } else {
            self.counters(crate::status::Detail::Usage)?.stats.memory_working_set
        };
        let memory_limit = resources.memory_limit.filter(|limit| used < *limit);
        let harmless = Resources { memory_limit, ..resources.clone() };
        if self.has_limits(&harmless) {
            return Ok(false);
        }
        self.limit(&harmless).map(|()| true)
    }

    /// Returns whether all control files that exist have these limits.
    fn has_limits(&self, resources: &Resources) -> bool {
        self.dirs().all(|(hierarchy, dir)| {
            let wanted = settings(hierarchy, self.level, &self.share_of(hierarchy, resources));
            wanted.iter().all(|(file, value)| {
                std::fs::read_to_string(dir.join(file)).ok().is_none_or(|found| found.trim() == value)
            })
        })
    }

    /// Returns the limits without huge pages, unless `hierarchy` controls these.
    fn share_of(&self, hierarchy: &Hierarchy, resources: &Resources) -> Resources {
        let mut resources = resources.clone();
        resources.huge_pages.retain(|_, _| self.has_hugetlb(hierarchy));
        resources
    }

    fn has_hugetlb(&self, hierarchy: &Hierarchy) -> bool {
        let is_in_v1 = self.layout.hierarchies.iter().any(|other| other.has_v1("hugetlb"));
        if is_in_v1 { hierarchy.has_v1("hugetlb") } else { hierarchy.is_v2() }
    }
}

/// Applies limits to the cgroup's directory in one hierarchy.
pub(super) fn apply(
    hierarchy: &Hierarchy,
    dir: &Path,
    level: Level,
    resources: &Resources,
) -> io::Result<()> {
    for (file, value) in settings(hierarchy, level, resources) {
        // A file is absent if the kernel lacks the feature, or in cgroup v2 if its controller is not delegated (or
        // belongs to v1, in a hybrid layout). Huge pages are requested explicitly, and must not be unlimited.
        let is_required = file.starts_with("hugetlb.") && !file.contains(".rsvd.");
        if !is_required && !dir.join(&file).exists() {
            continue;
        }
        match set(dir, &file, &value) {
            // The limit of memory plus swap must never be below that of memory: it rises first, and falls last.
            Err(_) if file == MEMORY_V1 && dir.join(MEMORY_AND_SWAP_V1).exists() => {
                set(dir, MEMORY_AND_SWAP_V1, &value)?;
                set(dir, MEMORY_V1, &value)?;
            }
            other => other?,
        }
    }
    Ok(())
}

/// Returns the control files of one hierarchy in the order of their writes, with the values as the kernel shows them.
fn settings(hierarchy: &Hierarchy, level: Level, r: &Resources) -> Vec<Setting> {
    let shares = r.cpu_shares.map(|shares| shares.clamp(MIN_SHARES, MAX_SHARES));
    let quota = r.cpu_quota.map(|quota| (quota > 0).then(|| quota.max(MIN_QUOTA_US).to_string()));
    let period = r.cpu_period.unwrap_or(DEFAULT_PERIOD_US);
    let page = rustix::param::page_size() as u64;
    let memory = r.memory_limit.map(|bytes| (bytes / page * page).to_string());
    let mut all = vec![("pids.max", r.pids.map(|pids| pids.to_string()))];
    if hierarchy.is_v2() {
        all.extend([
            ("cpu.weight", shares.map(|shares| level.weight(shares).to_string())),
            ("cpu.max", quota.map(|quota| format!("{} {period}", quota.as_deref().unwrap_or("max")))),
            ("memory.swap.max", Some("0".to_owned())),
            ("memory.max", memory),
            // The OOM killer kills all processes of a container, instead of one that the others may wait for.
            (
                "memory.oom.group",
                (level == Level::Container).then(|| u8::from(!r.single_process_oom_kill).to_string()),
            ),
        ]);
    } else {
        all.extend([
            ("cpu.shares", shares.map(|shares| shares.to_string())),
            ("cpu.cfs_period_us", quota.as_ref().map(|_| period.to_string())),
            ("cpu.cfs_quota_us", quota.map(|quota| quota.unwrap_or_else(|| "-1".to_owned()))),
            (MEMORY_V1, memory.clone()),
            // The same value disables swap.
            (MEMORY_AND_SWAP_V1, memory),
        ]);
    }
    let mut all: Vec<Setting> =
        all.into_iter().filter_map(|(file, value)| Some((file.to_owned(), value?))).collect();
    let suffix = if hierarchy.is_v2() { "max" } else { "limit_in_bytes" };
    for (size, bytes) in &r.huge_pages {
        // With a limit of reservations, `mmap` fails. Otherwise the process gets SIGBUS when it uses the page.
        all.extend(["", "rsvd."].map(|kind| (format!("hugetlb.{size}.{kind}{suffix}"), bytes.to_string())));
    }
    all.retain(|(file, _)| {
        hierarchy.is_v2() || file.split('.').next().is_some_and(|name| hierarchy.has_v1(name))
    });
    all
}

impl Level {
    /// Converts cgroup v1 shares (2..=262144, default 1024) to a cgroup v2 weight (1..=10000, default 100).
    fn weight(self, shares: u64) -> u64 {
        match self {
            // The kubelet's formula, which keeps the proportions of requests.
            Level::Pods => 1 + (shares - MIN_SHARES) * (MAX_WEIGHT - 1) / (MAX_SHARES - MIN_SHARES),
            // That of the OCI runtimes, which maps the defaults and both ends onto each other.
            Level::Container => {
                let l = (shares as f64).log2();
                let exponent = (l * l + 125.0 * l) / 612.0 - 7.0 / 34.0;
                (10f64.powf(exponent).ceil() as u64).clamp(1, MAX_WEIGHT)
            }
        }
    }

    /// Converts back: returns the largest number of shares that has this weight.
    pub(super) fn shares(self, weight: u64) -> u64 {
        let mut low = MIN_SHARES;
        let mut high = MAX_SHARES;
        while low < high {
            let middle = (low + high).div_ceil(2);
            if self.weight(middle) <= weight { low = middle } else { high = middle - 1 }
        }
        low
    }
}

fn set(dir: &Path, file: &str, value: &str) -> io::Result<()> {
    let path = dir.join(file);
    write_control(&path, value)
        .map_err(|e| io::Error::new(e.kind(), format!("{} to {value}: {e}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::Level::{Container, Pods};

    #[test]
    fn shares_are_converted_to_weights_and_back() {
        let shares = [2, 256, 1024, 1536, 65_536, 262_144];
        assert_eq!(shares.map(|shares| Pods.weight(shares)), [1, 10, 39, 59, 2500, 10_000]);
        assert_eq!([2, 1024, 262_144].map(|shares| Container.weight(shares)), [1, 100, 10_000]);
        assert_eq!((Container.shares(100), Container.shares(10_000), Pods.shares(39)), (1024, 262_144, 1024));
    }
}
