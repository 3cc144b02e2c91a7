//! Links to log files in one directory, which log collectors read: `POD_NAMESPACE_CONTAINER-ID.log`, as the kubelet
//! names them. Blocking.

use std::io;
use std::path::{Path, PathBuf};

use runtime::ContainerStatus;

use crate::containers::container_spec::{LABEL_CONTAINER, LABEL_NAMESPACE, LABEL_POD};

/// Maximum length of a file name.
const NAME_BYTES: usize = 255;

/// Directory of the links; `None`: the node has none.
#[derive(Clone, Debug)]
pub struct LogLinks(Option<PathBuf>);

impl LogLinks {
    /// Opens the directory, and adds links to the logs of all `containers`.
    pub fn open(dir: Option<&Path>, containers: &[ContainerStatus]) -> io::Result<LogLinks> {
        let links = LogLinks(dir.map(Path::to_owned));
        if let Some(dir) = dir {
            std::fs::create_dir_all(dir)?;
            links.remove_dead()?;
            match containers.iter().try_for_each(|container| links.add(container)) {
                // Only a running agent can free space.
                Err(error) if runtime::is_disk_full(&error) => {
                    tracing::warn!(%error, "links to logs not added")
                }
                added => added?,
            }
        }
        Ok(links)
    }

    /// Adds a link to the log of a container.
    pub fn add(&self, container: &ContainerStatus) -> io::Result<()> {
        let Some(dir) = &self.0 else { return Ok(()) };
        match std::os::unix::fs::symlink(&container.log_path, dir.join(file_name(container))) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            _ => Ok(()),
        }
    }

    /// Removes the link to the log of a container.
    pub fn remove(&self, container: &ContainerStatus) -> io::Result<()> {
        self.0.iter().try_for_each(|dir| remove_link(&dir.join(file_name(container))))
    }

    /// Removes links to logs that no longer exist.
    pub fn remove_dead(&self) -> io::Result<()> {
        let Some(dir) = &self.0 else { return Ok(()) };
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_symlink() && !path.exists() {
                remove_link(&path)?;
            }
        }
        Ok(())
    }
}

fn remove_link(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

fn file_name(container: &ContainerStatus) -> String {
    let label = |name: &str| container.labels.get(name).map_or("", String::as_str);
    let pod = label(LABEL_POD);
    let namespace = label(LABEL_NAMESPACE);
    let name = label(LABEL_CONTAINER);
    let mut file_name = format!("{pod}_{namespace}_{name}-{}", container.id);
    file_name.truncate(NAME_BYTES - ".log".len());
    file_name + ".log"
}
