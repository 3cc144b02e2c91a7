//! Built-in images: `trireme/pause` and `trireme/hello`.
//!
//! Both consist of one layer with a static multi-call binary.

use super::document::{Config, RootFs, RunConfig, architecture};
use super::name::ImageName;
use super::store::{Store, sha256_digest};
use crate::error::ImageError;

/// Names of the images.
const PAUSE: &str = "trireme/pause:latest";
const HELLO: &str = "trireme/hello:latest";
pub const NAMES: [&str; 2] = [PAUSE, HELLO];

/// The multi-call binary, compiled by the build script.
pub const TOOLS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/tools"));
/// Its applets, each a link in `/bin`.
const APPLETS: &[&str] = &[
    "cat", "echo", "env", "false", "hello", "hostname", "id", "kill", "ls", "nslookup", "pause", "ps", "sh",
    "sleep", "tar", "true", "wget",
];
const PASSWD: &str = "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n";
const GROUP: &str = "root:x:0:\nnogroup:x:65534:\n";
const NSSWITCH: &str = "hosts: files dns\n";
/// Directories of each layer. As in most images, they include the usual mount points, so that containers need
/// not create them.
pub(super) const DIRECTORIES: &[(&str, u32)] = &[
    ("bin/", 0o755),
    ("dev/", 0o755),
    ("etc/", 0o755),
    ("etc/hello/", 0o755),
    ("proc/", 0o555),
    ("sys/", 0o555),
    ("tmp/", 0o1777),
    ("var/", 0o755),
    ("var/run/", 0o755),
    ("var/run/secrets/", 0o755),
    ("var/run/secrets/kubernetes.io/", 0o755),
    ("var/run/secrets/kubernetes.io/serviceaccount/", 0o755),
];
/// Files of each layer, with their content.
pub(super) const FILES: &[(&str, &str)] = &[
    ("etc/passwd", PASSWD),
    ("etc/group", GROUP),
    ("etc/nsswitch.conf", NSSWITCH),
    ("etc/hostname", ""),
    ("etc/hosts", ""),
    ("etc/resolv.conf", ""),
];

/// Adds the built-in images to the store, if they are missing.
pub fn install(store: &Store) -> Result<(), ImageError> {
    let layer = layer().map_err(|e| ImageError::Document(format!("built-in layer: {e}")))?;
    let diff_id = sha256_digest(&layer);
    for (name, command) in [(PAUSE, "/bin/pause"), (HELLO, "/bin/hello")] {
        let config = config(&diff_id, &[command], &[])?;
        let present = store.find(name).is_some_and(|r| r.info.id == sha256_digest(&config));
        if present && store.has_layer(&diff_id) {
            continue;
        }
        let bytes = layer.clone();
        store.unpack_layer(&diff_id, || Ok(Box::new(std::io::Cursor::new(bytes))))?;
        store.add_image(
            &config,
            None,
            &[ImageName::parse(name)?],
            &[],
            layer.len() as u64,
            super::store::SyncTime::Now,
        )?;
    }
    Ok(())
}

pub(super) fn config(diff_id: &str, command: &[&str], env: &[&str]) -> Result<Vec<u8>, ImageError> {
    let run = RunConfig {
        entrypoint: Some(command.iter().map(|word| (*word).to_owned()).collect()),
        env: Some(["PATH=/bin"].iter().chain(env).map(|entry| (*entry).to_owned()).collect()),
        working_dir: Some("/".to_owned()),
        ..RunConfig::default()
    };
    let config = Config {
        architecture: architecture().to_owned(),
        os: "linux".to_owned(),
        config: Some(run),
        rootfs: RootFs { kind: "layers".to_owned(), diff_ids: vec![diff_id.to_owned()] },
    };
    serde_json::to_vec(&config).map_err(|e| ImageError::Document(e.to_string()))
}

/// Creates the layer. The same binary yields the same bytes, so that the image keeps its id.
fn layer() -> std::io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (dir, mode) in DIRECTORIES {
        append(&mut builder, tar::EntryType::Directory, dir, *mode, "", &[])?;
    }
    append(&mut builder, tar::EntryType::Regular, "bin/tools", 0o755, "", TOOLS)?;
    for applet in APPLETS {
        append(&mut builder, tar::EntryType::Symlink, &format!("bin/{applet}"), 0o777, "tools", &[])?;
    }
    for (path, text) in FILES {
        append(&mut builder, tar::EntryType::Regular, path, 0o644, "", text.as_bytes())?;
    }
    builder.into_inner()
}

pub(super) fn append(
    builder: &mut tar::Builder<impl std::io::Write>,
    kind: tar::EntryType,
    path: &str,
    mode: u32,
    link: &str,
    data: &[u8],
) -> std::io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(kind);
    header.set_path(path)?;
    header.set_mode(mode);
    header.set_size(data.len() as u64);
    if !link.is_empty() {
        header.set_link_name(link)?;
    }
    header.set_cksum();
    builder.append(&header, data)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn handles(pid: Pid, signal: Signal) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:\t")).unwrap();
        u64::from_str_radix(caught, 16).unwrap() >> (signal.as_raw() - 1) & 1 == 1
    }

    /// SIGCHLD keeps `pause` awake, so that SIGTERM can arrive just before it sleeps again.
    #[test]
    fn pause_exits_whenever_sigterm_arrives() {
        for round in (0..300).cycle().take(1200) {
            let mut command = Command::new(concat!(env!("OUT_DIR"), "/tools"));
            let mut child = command.arg0("pause").stdout(Stdio::null()).spawn().unwrap();
            let pid = Pid::from_child(&child);
            let started = Instant::now();
            while !(handles(pid, Signal::TERM) && handles(pid, Signal::CHILD)) {
                assert!(started.elapsed() < TIMEOUT, "pause handles no signals");
                std::thread::yield_now();
            }
            (0..round).for_each(|_| kill_process(pid, Signal::CHILD).unwrap());
            kill_process(pid, Signal::TERM).unwrap();
            let handle = pidfd_open(pid, PidfdFlags::empty()).unwrap();
            let timeout = Timespec::try_from(TIMEOUT).unwrap();
            poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&timeout)).unwrap();
            child.kill().unwrap();
            assert_eq!(child.wait().unwrap().code(), Some(0), "after {round} SIGCHLD signals");
        }
    }
}
