//! Removes what a test program has left on the machine, and nothing that belongs to anyone else.
//!
//! | what | how it is recognised |
//! |---|---|
//! | processes | they descend from this process |
//! | cgroups and files in `/run` | their name has the test program's process ID, or the ID of a cluster in its temporary directory |
//! | loop devices | their file is in its temporary directory |

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions};

const CGROUPS: &str = "/sys/fs/cgroup";
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(5);
/// Levels of the temporary directory that are searched for the data directories of clusters.
const CLUSTER_DEPTH: u32 = 4;

/// `tests` is the process of the test program, and `scratch` its temporary directory.
pub fn remove(tests: Pid, scratch: &Path) -> io::Result<()> {
    repeat(|| {
        // With cgroup v1, a frozen process does not die.
        cgroups(&names(tests, scratch)).iter().for_each(|cgroup| thaw(cgroup));
        kill_children()
    })?;
    let names = names(tests, scratch);
    repeat(|| cgroups(&names).iter().try_for_each(|cgroup| remove_cgroup(cgroup)))?;
    entries_named(Path::new("/run/netns"), &names).try_for_each(fs::remove_file)?;
    entries_named(Path::new("/run"), &names).try_for_each(fs::remove_dir_all)?;
    detach_loop_devices(scratch)
}

/// Repeats a step until it succeeds. Returns its last error after [`TIMEOUT`].
fn repeat(step: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match step() {
            Err(_) if start.elapsed() < TIMEOUT => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

/// Kills the children of this process, which then adopts theirs. Succeeds when none is left.
fn kill_children() -> io::Result<()> {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    let children: Vec<Pid> = entries(Path::new("/proc")).filter_map(|dir| as_child(&dir)).collect();
    for child in &children {
        rustix::process::kill_process(*child, Signal::KILL)?;
    }
    Err(io::Error::other(format!("these processes do not end: {children:?}")))
}

/// Returns the ID of the process with this directory in `/proc`, if it is a child of this process.
fn as_child(dir: &Path) -> Option<Pid> {
    let pid = Pid::from_raw(dir.file_name()?.to_str()?.parse().ok()?)?;
    let status = fs::read(dir.join("status")).ok()?;
    let parent = format!("\nPPid:\t{}\n", std::process::id());
    String::from_utf8_lossy(&status).contains(&parent).then_some(pid)
}

/// Returns the names of the cgroups and files of the tests. A hyphen and any text may follow a name.
fn names(tests: Pid, scratch: &Path) -> Vec<String> {
    let mut names = vec![format!("trireme-test-{}", tests.as_raw_pid())];
    let mut level = vec![scratch.to_owned()];
    for _ in 0..CLUSTER_DEPTH {
        level = level.iter().flat_map(|dir| directories(dir)).collect();
        names.extend(level.iter().filter_map(|dir| cluster_name(dir)));
    }
    names
}

fn cluster_name(data_dir: &Path) -> Option<String> {
    let cluster: serde_json::Value =
        serde_json::from_slice(&fs::read(data_dir.join("cluster.json")).ok()?).ok()?;
    Some(format!("trireme-{}", cluster["id"].as_str()?))
}

/// Returns the top-level cgroups with these names, in all hierarchies.
fn cgroups(names: &[String]) -> Vec<PathBuf> {
    let hierarchies = directories(Path::new(CGROUPS)).chain([CGROUPS.into()]);
    hierarchies.flat_map(|hierarchy| entries_named(&hierarchy, names)).collect()
}

fn thaw(cgroup: &Path) {
    // Only the freezer's hierarchy has this file. A process that stays frozen is reported later.
    let _ = fs::write(cgroup.join("freezer.state"), "THAWED");
    directories(cgroup).for_each(|child| thaw(&child));
}

fn remove_cgroup(cgroup: &Path) -> io::Result<()> {
    directories(cgroup).try_for_each(|child| remove_cgroup(&child))?;
    fs::remove_dir(cgroup).map_err(|error| io::Error::other(format!("remove {}: {error}", cgroup.display())))
}

fn detach_loop_devices(scratch: &Path) -> io::Result<()> {
    // The kernel shows the path of the file from the root of its mount, which has ended with the namespace.
    let directory = format!("/{}/", scratch.file_name().unwrap_or_default().display());
    for device in entries(Path::new("/sys/block")) {
        let is_ours = || {
            fs::read_to_string(device.join("loop/backing_file")).is_ok_and(|file| file.contains(&directory))
        };
        if is_ours() {
            let path = Path::new("/dev").join(device.file_name().unwrap_or_default());
            let output = Command::new("losetup").arg("--detach").arg(path).output()?;
            // A device of `mount -o loop` detaches itself.
            if !output.status.success() && is_ours() {
                return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
            }
        }
    }
    Ok(())
}

fn entries_named<'n>(dir: &Path, names: &'n [String]) -> impl Iterator<Item = PathBuf> + use<'n> {
    entries(dir).filter(|path| {
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        names
            .iter()
            .filter_map(|name| file.strip_prefix(name))
            .any(|rest| rest.is_empty() || rest.starts_with('-'))
    })
}

fn directories(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(dir).filter(|path| path.symlink_metadata().is_ok_and(|file| file.is_dir()))
}

/// Returns the entries of a directory; none if it does not exist.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
