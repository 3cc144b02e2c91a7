//! NFS volumes. The machine's `mount` program mounts them; it needs the helper of its package `nfs-common` or `nfs-utils`.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, io};

use k8s_openapi::api::core::v1::NFSVolumeSource;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::common::blocking;
use crate::volumes::layout::is_mount_point;

/// Time after which a mount continues only while its server responds. `mount` itself would wait for minutes without a
/// message, and its pod could not be deleted meanwhile.
const MOUNT_WAIT: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of a mount whose server responds.
const TIMEOUT: Duration = Duration::from_secs(180);
const PORT: u16 = 2049;
/// Call of the procedure NULL (RFC 5531): record mark, id, call, RPC version, program NFS, its version, procedure, and
/// empty credentials. A server without this version replies, too.
const PING: [u32; 11] = [0x8000_0028, 1, 0, 2, 100_003, 4, 0, 0, 0, 0, 0];

/// Error of an NFS volume, with the kubelet's message.
#[derive(Debug, thiserror::Error)]
pub enum NfsError {
    #[error(
        "mount failed: {status}\nMounting command: mount\nMounting arguments: {arguments}\nOutput: {output}"
    )]
    Failed { status: std::process::ExitStatus, arguments: String, output: String },
    #[error("mount failed: NFS server {server} does not respond on TCP port {port}: {source}")]
    NoResponse { server: String, port: u16, source: io::Error },
    #[error("mount failed: not completed within {TIMEOUT:?}")]
    TimedOut,
    #[error("mount failed: {0}")]
    Io(#[from] io::Error),
}

/// Exported directory of an NFS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NfsVolume {
    pub server: String,
    pub path: String,
    pub read_only: bool,
    /// `mountOptions` of a PersistentVolume.
    pub mount_options: Vec<String>,
}

impl NfsVolume {
    pub fn new(source: &NFSVolumeSource, mount_options: Vec<String>) -> NfsVolume {
        NfsVolume {
            server: source.server.clone(),
            path: source.path.clone(),
            read_only: source.read_only == Some(true),
            mount_options,
        }
    }

    fn options(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.mount_options.iter().flat_map(|options| options.split(','))
    }

    /// Arguments of `mount`, except for the mount point.
    fn arguments(&self) -> Vec<String> {
        let server = if self.server.contains(':') && !self.server.starts_with('[') {
            format!("[{}]", self.server)
        } else {
            self.server.clone()
        };
        // The agent retries by itself, and must know when the volume is mounted.
        let mut options: Vec<String> =
            self.options().filter(|option| *option != "bg").map(str::to_owned).collect();
        options.extend(self.read_only.then(|| "ro".to_owned()));
        let mut arguments = vec!["-t".to_owned(), "nfs".to_owned()];
        if !options.is_empty() {
            arguments.extend(["-o".to_owned(), options.join(",")]);
        }
        // `--` ends the options: a server name with a leading `-` is not an option.
        arguments.extend(["--".to_owned(), format!("{server}:{}", self.path)]);
        arguments
    }

    /// Mounts the volume at `dir`, unless it is mounted there.
    pub async fn mount(&self, search_path: Option<&OsStr>, dir: &Path) -> Result<(), NfsError> {
        let point = dir.to_owned();
        let create = move || Ok(is_mount_point(&point)? || fs::create_dir_all(&point).map(|()| false)?);
        if blocking::run(create).await.map_err(io::Error::other)? {
            return Ok(());
        }
        let mut program = Command::new("mount");
        let arguments = self.arguments();
        program.envs(search_path.map(|path| ("PATH", path)));
        tokio::select! {
            mounted = run(program, &arguments, dir) => mounted,
            error = self.give_up(MOUNT_WAIT) => Err(error),
        }
    }

    /// Returns when a mount is not worth waiting for any longer.
    async fn give_up(&self, patience: Duration) -> NfsError {
        let port = self.options().filter_map(|option| option.strip_prefix("port=")?.parse().ok()).next_back();
        let port = port.filter(|port| *port > 0).unwrap_or(PORT);
        let since = Instant::now();
        while since.elapsed() < TIMEOUT {
            tokio::time::sleep(patience).await;
            let answered = timeout(PING_TIMEOUT, ping(self.server.trim_matches(['[', ']']), port)).await;
            if let Err(source) = answered.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                return NfsError::NoResponse { server: self.server.clone(), port, source };
            }
        }
        NfsError::TimedOut
    }
}

async fn ping(server: &str, port: u16) -> io::Result<()> {
    let mut connection = TcpStream::connect((server, port)).await?;
    connection.write_all(PING.map(u32::to_be_bytes).as_flattened()).await?;
    connection.read_u8().await.map(drop)
}

/// Process group of `mount` and its helper. Killed when it is dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // It may have exited at this moment.
        let _ = self.0.map(|leader| rustix::process::kill_process_group(leader, Signal::KILL));
    }
}

async fn run(mut program: Command, arguments: &[String], dir: &Path) -> Result<(), NfsError> {
    program.args(arguments).arg(dir).process_group(0);
    let child = program.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut group = ProcessGroup(child.id().and_then(|pid| Pid::from_raw(pid as i32)));
    let output = child.wait_with_output().await?;
    group.0 = None;
    if output.status.success() {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    Err(NfsError::Failed {
        status: output.status,
        arguments: format!("{} {}", arguments.join(" "), dir.display()),
        output: String::from_utf8_lossy(&text).trim_end().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_of_mount() {
        let volume = |server: &str, read_only, options: &[&str]| NfsVolume {
            server: server.to_owned(),
            path: "/export/a".to_owned(),
            read_only,
            mount_options: options.iter().map(|o| (*o).to_owned()).collect(),
        };
        for (volume, expected) in [
            (volume("nfs.lan", false, &[]), "-t nfs -- nfs.lan:/export/a"),
            (
                volume("nfs.lan", true, &["nfsvers=4.1", "bg,hard"]),
                "-t nfs -o nfsvers=4.1,hard,ro -- nfs.lan:/export/a",
            ),
            (volume("2001:db8::1", true, &[]), "-t nfs -o ro -- [2001:db8::1]:/export/a"),
        ] {
            assert_eq!(volume.arguments().join(" "), expected);
        }
    }

    #[tokio::test]
    async fn a_slow_mount_is_given_up_when_its_server_stops_responding() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let source = NFSVolumeSource { server: "127.0.0.1".into(), ..NFSVolumeSource::default() };
        let volume = NfsVolume::new(&source, vec![format!("hard,port={port}")]);
        let server = async move {
            for _ in 0..3 {
                let (mut connection, _) = listener.accept().await.unwrap();
                let length = connection.read_u32().await.unwrap() & 0xffff;
                connection.read_exact(&mut vec![0; length as usize]).await.unwrap();
                connection.write_all(b"reply").await.unwrap();
            }
        };
        let both = async { tokio::join!(volume.give_up(Duration::ZERO), server) };
        let (error, ()) = timeout(Duration::from_secs(60), both).await.expect("all pings were sent");
        assert!(error.to_string().contains(&format!("does not respond on TCP port {port}")), "{error}");
    }

    #[tokio::test]
    async fn errors_have_the_output_of_mount() {
        let script = |text: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", text, "mount"]);
            shell
        };
        let arguments = ["-t".to_owned(), "nfs".to_owned()];
        run(script("test \"$*\" = '-t nfs /v'"), &arguments, Path::new("/v")).await.unwrap();
        let error = run(script("echo no route >&2; exit 32"), &arguments, Path::new("/v")).await.unwrap_err();
        let expected = "mount failed: exit status: 32\nMounting command: mount\nMounting arguments: -t nfs /v\n\
            Output: no route";
        assert_eq!(error.to_string(), expected);
    }
}
