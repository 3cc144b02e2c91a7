//! Corrects the state that this process inherits, so that a start from OpenRC, cron or a shell equals one from systemd.

use std::ffi::OsString;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Directories of programs such as `mount`, `iscsiadm` and `apparmor_parser`.
const SYSTEM_DIRS: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
/// Limit of open files, as in the systemd units.
const OPEN_FILES: u64 = 1 << 20;
/// The kernel's initial hard limit of open files. A higher one was chosen by an administrator, and stays.
const KERNEL_OPEN_FILES: u64 = 4096;
/// Soft limits of a daemon, as far as its hard limits allow. `None` is unlimited.
const LIMITS: [(Resource, Option<u64>); 7] = [
    (Resource::Nofile, Some(OPEN_FILES)),
    (Resource::Stack, Some(8 << 20)),
    (Resource::Nproc, None),
    (Resource::Fsize, None),
    (Resource::Cpu, None),
    (Resource::As, None),
    (Resource::Data, None),
];

/// Unblocks all signals, restores SIGCHLD, and completes `PATH`. SIGHUP stays ignored after `nohup`.
///
/// # Safety
/// The process must have a single thread.
pub unsafe fn reset_signals_and_path() {
    let path = with_system_dirs(std::env::var_os("PATH").unwrap_or_default());
    // SAFETY: no other thread reads the environment; the set lives through the calls, whose arguments are valid.
    unsafe {
        std::env::set_var("PATH", path);
        // While it is ignored, the kernel discards the exit status of child processes.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
    }
}

fn with_system_dirs(mut path: OsString) -> OsString {
    for dir in SYSTEM_DIRS {
        if !std::env::split_paths(&path).any(|known| known == Path::new(dir)) {
            path.push(if path.is_empty() { "" } else { ":" });
            path.push(dir);
        }
    }
    path
}

/// Raises the resource limits of a daemon, which the containers of an agent inherit. Lowers none.
pub fn raise_limits() {
    let files = getrlimit(Resource::Nofile);
    if let Some(limit) = files.maximum.filter(|limit| *limit <= KERNEL_OPEN_FILES)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { maximum: Some(OPEN_FILES), ..files })
    {
        tracing::warn!(limit, %error, "hard limit of open files not raised: run `ulimit -n {OPEN_FILES}` as root before the start");
    }
    for (resource, wanted) in LIMITS {
        if let Err(error) = setrlimit(resource, raised(getrlimit(resource), wanted)) {
            tracing::warn!(?resource, %error, "resource limit not raised");
        }
    }
    for (resource, option) in
        [(Resource::Fsize, 'f'), (Resource::Cpu, 't'), (Resource::As, 'v'), (Resource::Data, 'd')]
    {
        if let Some(limit) = getrlimit(resource).current {
            tracing::warn!(
                ?resource,
                limit,
                "a hard limit can end this process and its children: run `ulimit -{option} unlimited` as root before the start"
            );
        }
    }
}

fn raised(limit: Rlimit, wanted: Option<u64>) -> Rlimit {
    let [soft, hard, wanted] = [limit.current, limit.maximum, wanted].map(|value| value.unwrap_or(u64::MAX));
    let soft = soft.max(wanted).min(hard);
    Rlimit { current: (soft != u64::MAX).then_some(soft), ..limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limits_rise_within_the_hard_ones() {
        for (current, maximum, wanted, expected) in [
            (Some(1), Some(9), Some(5), Some(5)),
            (Some(1), Some(3), Some(5), Some(3)),
            (Some(7), Some(9), Some(5), Some(7)),
            (Some(1), Some(9), None, Some(9)),
            (Some(1), None, None, None),
            (None, None, Some(5), None),
        ] {
            assert_eq!(raised(Rlimit { current, maximum }, wanted), Rlimit { current: expected, maximum });
        }
    }

    #[test]
    fn missing_system_directories_come_last() {
        assert_eq!(with_system_dirs(OsString::new()), SYSTEM_DIRS.join(":").as_str());
        assert_eq!(
            with_system_dirs("/own:/usr/bin:/bin/".into()),
            "/own:/usr/bin:/bin/:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin"
        );
    }
}
