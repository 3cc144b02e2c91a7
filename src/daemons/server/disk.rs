//! Detection of disk errors.

/// Returns the problem and what to do about it, if the server should start again after this error. `is_restart` is set
/// once this process has had a disk error.
pub(super) fn reason_to_retry(error: &anyhow::Error, is_restart: bool) -> Option<(String, &'static str)> {
    match error.downcast_ref() {
        // The lock lasts until the last disk operation of the failed store has ended.
        Some(store::OpenError::Locked { path }) if is_restart => Some((
            format!("{} is still locked, by an earlier write or by another process", path.display()),
            "repair the disk, or stop that process",
        )),
        _ => is_disk_fault(error).then(|| (format!("{error:#}"), "repair the disk or free space")),
    }
}

/// Returns whether an error comes from the disk and can end when the disk is repaired or has free space again.
fn is_disk_fault(error: &anyhow::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let is_fault = |error: &std::io::Error| {
        matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
            || error.raw_os_error() == Some(libc::EIO)
    };
    error.chain().any(|cause| {
        cause.downcast_ref::<std::io::Error>().is_some_and(is_fault)
            || matches!(cause.downcast_ref(), Some(store::UnknownReason::Fault { .. }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_directory_is_retried_only_after_a_disk_error() {
        let locked = anyhow::Error::new(store::OpenError::Locked { path: "store/lock".into() });
        let full = anyhow::Error::new(std::io::Error::from_raw_os_error(libc::ENOSPC));
        let other = anyhow::anyhow!("the address is taken");
        let cases =
            [(&locked, false, false), (&locked, true, true), (&full, false, true), (&other, true, false)];
        for (error, is_restart, expected) in cases {
            assert_eq!(reason_to_retry(error, is_restart).is_some(), expected, "{error:#}, {is_restart}");
        }
    }

    #[test]
    fn disk_errors_are_distinguished_from_others() {
        let io = |code| anyhow::Error::new(std::io::Error::from_raw_os_error(code)).context("open the store");
        let fault = |problem: &str| store::UnknownReason::Fault { problem: problem.to_owned() };
        let cases = [
            (io(libc::ENOSPC), true),
            (io(libc::EDQUOT), true),
            (io(libc::EROFS), true),
            (io(libc::EIO), true),
            (anyhow::Error::new(fault("cannot write the log")).context("the store stopped"), true),
            (io(libc::EACCES), false),
            (anyhow::Error::new(store::UnknownReason::Stopped), false),
            (anyhow::anyhow!("the address is taken"), false),
        ];
        for (error, expected) in cases {
            assert_eq!(is_disk_fault(&error), expected, "{error:#}");
        }
    }
}
