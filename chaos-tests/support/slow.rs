//! Skips a slow suite that has passed on this machine with the same inputs.
//!
//! A pass is recorded as an empty file in the cache directory, named by a digest of the inputs.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};

/// Runs all suites if it is set.
const RUN_ALL: &str = "TRIREME_RUN_ALL";
/// Inputs of every suite.
const COMMON_INPUTS: &[&str] =
    &["Cargo.toml", "Cargo.lock", "cluster/features", "chaos-tests/Cargo.toml", "chaos-tests/support"];
/// Beginnings of the names of environment variables that change a build or a test.
const VARIABLES: &[&str] = &["CARGO_PROFILE_", "RUSTFLAGS", "CHAOS_", "TRIREME_"];

/// Runs `suite`, unless it has passed with the same `inputs`, dependencies, compiler, kernel and environment.
///
/// `inputs`: files and directories of the repository that the suite is built from, or reads. Directories named `tests`
/// below them do not count.
pub fn unless_passed(name: &str, inputs: &[&str], suite: impl FnOnce()) {
    let mut files = Vec::new();
    COMMON_INPUTS.iter().chain(inputs).for_each(|input| collect(&crate::root().join(input), &mut files));
    let digest = digest(crate::root(), &files, &environment());
    let record = crate::cache_dir().join(format!("{name}-{digest}.passed"));
    // A file that changed after cargo had started may differ from the one that it has compiled.
    let is_built = cargo_start().is_some_and(|start| files.iter().all(|file| modified(file) < start));
    if record.exists() && std::env::var_os(RUN_ALL).is_none() {
        let note = format!(
            "skipped {name}: it has passed on this machine with the same inputs ({RUN_ALL}=1 runs it)\n"
        );
        // `eprintln!` would be captured, and shown only after a failure.
        return std::io::stderr().write_all(note.as_bytes()).expect("standard error");
    }
    if record.exists() {
        std::fs::remove_file(&record).expect("a writable cache directory");
    }
    suite();
    if is_built {
        std::fs::write(&record, "").expect("a writable cache directory");
    }
}

fn collect(path: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(path) else { return files.push(path.to_owned()) };
    let mut entries: Vec<_> = entries.map(|entry| entry.expect("a readable directory").path()).collect();
    entries.sort();
    let is_ignored = |entry: &PathBuf| ["tests", "__pycache__"].iter().any(|name| entry.ends_with(name));
    entries.iter().filter(|entry| !is_ignored(entry)).for_each(|entry| collect(entry, files));
}

fn digest(root: &Path, files: &[PathBuf], environment: &str) -> String {
    let mut hash = Sha256::new_with_prefix(environment);
    for file in files {
        let content = std::fs::read(file).unwrap_or_else(|error| panic!("input {}: {error}", file.display()));
        hash.update(file.strip_prefix(root).expect("a file of the repository").as_os_str().as_bytes());
        hash.update(content.len().to_le_bytes());
        hash.update(content);
    }
    hex::encode(&hash.finalize()[..16])
}

fn environment() -> String {
    let is_relevant = |name: &str| name != RUN_ALL && VARIABLES.iter().any(|start| name.starts_with(start));
    let mut variables: Vec<_> =
        std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_relevant)).collect();
    variables.sort();
    // A cache directory may be shared between machines.
    let (machine, id) = (rustix::system::uname(), std::fs::read("/etc/machine-id").ok());
    let compiler = crate::run(Command::new("rustc").arg("--version"));
    format!("{variables:?} {machine:?} {id:?} {compiler} {}", cfg!(debug_assertions))
}

fn modified(file: &Path) -> SystemTime {
    std::fs::metadata(file).and_then(|file| file.modified()).expect("a readable input")
}

/// Returns when the cargo that runs this test has started; `None` if the test was started otherwise.
fn cargo_start() -> Option<SystemTime> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", std::os::unix::process::parent_id())).ok()?;
    // Field 22 of proc_pid_stat(5); the name is field 2.
    let ticks: u64 = stat.split_once(" (cargo) ")?.1.split(' ').nth(19)?.parse().ok()?;
    let after_boot = Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second());
    let uptime = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).ok()?;
    Some(SystemTime::now() - uptime + after_boot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_changes_with_every_input() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let current = |environment: &str| {
            let mut files = Vec::new();
            collect(dir.path(), &mut files);
            digest(dir.path(), &files, environment)
        };
        let mut digests = vec![current(""), current("another compiler")];
        std::fs::create_dir_all(path("src/tests")).unwrap();
        for content in ["", "changed"] {
            std::fs::write(path("src/a.rs"), content).unwrap();
            digests.push(current(""));
        }
        std::fs::rename(path("src/a.rs"), path("src/b.rs")).unwrap();
        digests.push(current(""));
        assert_eq!(std::collections::BTreeSet::from_iter(&digests).len(), digests.len());
        std::fs::write(path("src/tests/c.rs"), "").unwrap();
        assert_eq!(current(""), digests[4]);
    }
}
