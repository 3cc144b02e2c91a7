//! Size and timeouts of the kernel's connection tracking table. The values are the defaults of kube-proxy; larger tables and
//! timeouts that the administrator has changed remain.

use std::fs;
use std::io::{self, ErrorKind};

const SYSCTLS: &str = "/proc/sys/net/netfilter";
/// Number of hash buckets, which limits the speed of a large table.
const BUCKETS: &str = "/sys/module/nf_conntrack/parameters/hashsize";
const PER_CPU: u64 = 32_768;
const MINIMUM: u64 = 131_072;
/// Timeout of established connections: the kernel's default, and the replacement.
const ESTABLISHED_SECONDS: [u64; 2] = [5 * 24 * 3600, 24 * 3600];
/// The same for connections that one side has closed. Long, because its client may still receive data.
const CLOSE_WAIT_SECONDS: [u64; 2] = [60, 3600];

/// Returns the new value for the current one.
type Change = Box<dyn Fn(u64) -> u64>;

/// Sets the limits. Those of the whole machine can be set only in its initial network namespace.
pub fn apply() {
    let cpus = base::system_file::read("/proc/stat").map_or(1, |stat| count_cpus(&stat));
    for (path, change) in changes(cpus) {
        match update(&path, change) {
            Err(error)
                if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
            {
                tracing::warn!(path, %error, "limit of connection tracking not set");
            }
            Err(error) => {
                tracing::debug!(path, %error, "limit of connection tracking belongs to the machine")
            }
            Ok(()) => {}
        }
    }
}

/// Counts the online CPUs in `/proc/stat`, which does not depend on the affinity of this process.
fn count_cpus(stat: &str) -> u64 {
    stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count() as u64
}

/// Returns the files of the limits with their changes, for a machine with this number of CPUs.
fn changes(cpus: u64) -> [(String, Change); 4] {
    let entries = (cpus * PER_CPU).max(MINIMUM);
    let sysctl = |name: &str| format!("{SYSCTLS}/{name}");
    // 0 is an unlimited table.
    let at_least = |value: u64| move |current: u64| if current == 0 { 0 } else { current.max(value) };
    let instead =
        |[default, value]: [u64; 2]| move |current| if current == default { value } else { current };
    [
        (sysctl("nf_conntrack_max"), Box::new(at_least(entries))),
        (BUCKETS.to_owned(), Box::new(at_least(entries / 4))),
        (sysctl("nf_conntrack_tcp_timeout_established"), Box::new(instead(ESTABLISHED_SECONDS))),
        (sysctl("nf_conntrack_tcp_timeout_close_wait"), Box::new(instead(CLOSE_WAIT_SECONDS))),
    ]
}

/// Replaces the number in a file, unless it stays the same.
fn update(path: &str, change: impl FnOnce(u64) -> u64) -> io::Result<()> {
    let current = fs::read_to_string(path)?.trim().parse().map_err(io::Error::other)?;
    let new = change(current);
    if new == current { Ok(()) } else { fs::write(path, new.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_not_counted_as_a_cpu() {
        assert_eq!(count_cpus("cpu  3 0\ncpu0 1 0\ncpu12 2 0\nctxt 7\n"), 2);
    }

    #[test]
    fn tables_grow_with_the_cpus_and_settings_of_the_administrator_remain() {
        for (cpus, file, current, expected) in [
            (1, "/nf_conntrack_max", 65_536, 131_072),
            (16, "/nf_conntrack_max", 65_536, 524_288),
            (16, "/nf_conntrack_max", 1_000_000, 1_000_000),
            (16, "/nf_conntrack_max", 0, 0),
            (16, "/hashsize", 16_384, 131_072),
            (16, "/hashsize", 262_144, 262_144),
            (1, "/nf_conntrack_tcp_timeout_established", 432_000, 86_400),
            (1, "/nf_conntrack_tcp_timeout_established", 600, 600),
            (1, "/nf_conntrack_tcp_timeout_close_wait", 60, 3600),
            (1, "/nf_conntrack_tcp_timeout_close_wait", 10, 10),
        ] {
            let (_, change) = changes(cpus).into_iter().find(|(path, _)| path.ends_with(file)).unwrap();
            assert_eq!(change(current), expected, "{cpus} {file} {current}");
        }
    }

    #[test]
    fn numbers_are_replaced_only_if_they_change() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        let path = path.to_str().unwrap();
        fs::write(path, "100\n").unwrap();
        update(path, |n| n.max(50)).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "100\n");
        update(path, |n| n.max(200)).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "200");
        update(path, |n| n.min(7)).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "7");
        assert_eq!(update("/no/such", |n| n).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
