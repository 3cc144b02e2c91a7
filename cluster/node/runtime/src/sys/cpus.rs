//! The CPUs of this machine. The affinity and the priority of the agent apply neither to the node nor to its containers.

use std::io;

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::sys;

/// Returns the number of online CPUs; without sysfs, of those that this process may use.
pub fn count() -> usize {
    match list("online").len() {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        online => online,
    }
}

/// Lets this thread and its children use all CPUs of their cpuset, except those of `isolcpus`: the kernel does not
/// balance the load of these.
pub fn reset_affinity() -> io::Result<()> {
    let isolated = list("isolated");
    let mut all = CpuSet::new();
    (0..CpuSet::MAX_CPU).filter(|cpu| !isolated.contains(cpu)).for_each(|cpu| all.set(cpu));
    Ok(sched_setaffinity(None, &all)?)
}

/// Gives this thread and its children the default scheduling policy and nice value.
pub fn reset_priority() -> io::Result<()> {
    // SAFETY: all zeros are valid parameters, and live through the call.
    sys::check(unsafe { libc::sched_setscheduler(0, libc::SCHED_OTHER, &std::mem::zeroed()) })?;
    Ok(rustix::process::setpriority_process(None, 0)?)
}

fn list(name: &str) -> Vec<usize> {
    parse_list(&base::system_file::read(format!("/sys/devices/system/cpu/{name}")).unwrap_or_default())
}

/// Parses the list format of cpuset(7), such as `0-3,8`.
fn parse_list(text: &str) -> Vec<usize> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
    };
    text.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_have_numbers_and_ranges() {
        assert_eq!(parse_list("0-2,5,8-9\n"), [0, 1, 2, 5, 8, 9]);
        assert!(parse_list("\n").is_empty());
    }
}
