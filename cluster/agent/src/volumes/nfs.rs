//! NFS volumes. The machine's `mount` program mounts them; it needs the helper of its package `nfs-common` or `nfs-utils`.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::NFSVolumeSource;
use tokio::sync::Semaphore;

use super::layout::is_mount_point;

/// Pods whose NFS volumes are mounted at the same time. Each takes a thread for as long as its server does not respond.
pub static MOUNTS: Semaphore = Semaphore::const_new(4);

/// Error of an NFS volume, with the kubelet's message.
#[derive(Debug, thiserror::Error)]
pub enum NfsError {
    #[error(
        "mount failed: {status}\nMounting command: mount\nMounting arguments: {arguments}\nOutput: {output}"
    )]
    Failed { status: std::process::ExitStatus, arguments: String, output: String },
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

    /// Arguments of `mount`, except for the mount point.
    fn arguments(&self) -> Vec<String> {
        let server = if self.server.contains(':') && !self.server.starts_with('[') {
            format!("[{}]", self.server)
        } else {
            self.server.clone()
        };
        let mut options = self.mount_options.clone();
        options.extend(self.read_only.then(|| "ro".to_owned()));
        let mut arguments = vec!["-t".to_owned(), "nfs".to_owned()];
        if !options.is_empty() {
            arguments.extend(["-o".to_owned(), options.join(",")]);
        }
        // `--` ends the options: a server name with a leading `-` is not an option.
        arguments.extend(["--".to_owned(), format!("{server}:{}", self.path)]);
        arguments
    }

    /// Mounts the volume at `dir`, unless it is mounted there. Blocking, for as long as the server does not respond.
    pub fn mount(&self, dir: &Path) -> Result<(), NfsError> {
        fs::create_dir_all(dir.parent().unwrap_or(dir))?;
        if is_mount_point(dir)? {
            return Ok(());
        }
        fs::create_dir_all(dir)?;
        run(Command::new("mount"), &self.arguments(), dir)
    }
}

fn run(mut program: Command, arguments: &[String], dir: &Path) -> Result<(), NfsError> {
    let output = program.args(arguments).arg(dir).output()?;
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
                volume("nfs.lan", true, &["nfsvers=4.1", "hard"]),
                "-t nfs -o nfsvers=4.1,hard,ro -- nfs.lan:/export/a",
            ),
            (volume("2001:db8::1", true, &[]), "-t nfs -o ro -- [2001:db8::1]:/export/a"),
        ] {
            assert_eq!(volume.arguments().join(" "), expected);
        }
    }

    #[test]
    fn errors_have_the_output_of_mount() {
        let script = |text: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", text, "mount"]);
            shell
        };
        let arguments = ["-t".to_owned(), "nfs".to_owned()];
        run(script("test \"$*\" = '-t nfs /v'"), &arguments, Path::new("/v")).unwrap();
        let error = run(script("echo no route >&2; exit 32"), &arguments, Path::new("/v")).unwrap_err();
        let expected = "mount failed: exit status: 32\nMounting command: mount\nMounting arguments: -t nfs /v\n\
            Output: no route";
        assert_eq!(error.to_string(), expected);
    }
}
