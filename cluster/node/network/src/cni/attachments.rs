//! Records of the pods that CNI plugins have connected, one file each, and their pinned network namespaces. Plugins
//! disconnect a pod after its processes have ended, and may run in containers that see only the directory of the pins.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::atomic_file::{self, Durability, FileMode};
use rustix::mount::mount_bind;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::kernel::netns;
use crate::pod_network::cni_config::{CniError, Network};

/// Parameters of the plugins for one pod. It is recorded before they first run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attachment {
    pub uid: String,
    /// ID of the sandbox. Records of release 0.5 have none, and use the uid.
    pub sandbox_id: Option<String>,
    pub namespace: String,
    pub name: String,
    /// Path of the pin.
    pub netns: PathBuf,
    pub network: Network,
    /// Arguments for plugins that declare these capabilities.
    pub capabilities: Map<String, Value>,
    /// `None` until all plugins have succeeded.
    pub result: Option<Value>,
    #[serde(default)]
    pub is_dns_pod: bool,
}

impl Attachment {
    /// Returns the ID by which plugins know it. It differs for each sandbox of a pod: host-local refuses an ID whose address was
    /// not released.
    pub fn container_id(&self) -> &str {
        self.sandbox_id.as_ref().unwrap_or(&self.uid)
    }

    /// Returns whether the pin is a network namespace.
    pub fn is_pinned(&self) -> bool {
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        device(&self.netns).is_some_and(|own| Some(own) == device(Path::new("/proc/self/ns/net")))
    }

    /// Returns whether the pin is this network namespace.
    pub fn is_in(&self, namespace: &File) -> bool {
        let identity = |metadata: io::Result<fs::Metadata>| metadata.map(|m| (m.dev(), m.ino())).ok();
        identity(fs::metadata(&self.netns)).is_some_and(|own| Some(own) == identity(namespace.metadata()))
    }

    pub fn pin(&self, namespace: &File) -> Result<(), CniError> {
        let pin = || {
            self.netns.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::create(&self.netns)?;
            Ok(mount_bind(format!("/proc/self/fd/{}", namespace.as_raw_fd()), &self.netns)?)
        };
        pin().map_err(file_error(&self.netns))
    }
}

/// Directory of the records. Uids must be valid file names.
#[derive(Clone)]
pub struct Attachments(PathBuf);

impl Attachments {
    pub fn new(state_dir: &Path) -> Self {
        Self(state_dir.join("cni"))
    }

    pub fn uids(&self) -> Result<Vec<String>, CniError> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(file_error(&self.0))?,
        };
        Ok(entries
            .flatten()
            .filter_map(|e| Some(e.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
            .collect())
    }

    pub fn get(&self, uid: &str) -> Result<Option<Attachment>, CniError> {
        let path = self.path(uid);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => {
                read.and_then(|bytes| Ok(Some(serde_json::from_slice(&bytes)?))).map_err(file_error(&path))
            }
        }
    }

    pub fn all(&self) -> Result<Vec<Attachment>, CniError> {
        self.uids()?.iter().filter_map(|uid| self.get(uid).transpose()).collect()
    }

    /// Returns the records of the pods whose network namespace exists.
    pub fn pinned(&self) -> Result<Vec<Attachment>, CniError> {
        Ok(self.all()?.into_iter().filter(Attachment::is_pinned).collect())
    }

    /// Writes a record. It is synced, because the reservations of plugins survive a crash of the machine, too.
    pub async fn put(&self, attachment: &Attachment) -> Result<(), CniError> {
        let path = self.path(&attachment.uid);
        let attachment = attachment.clone();
        let write = move || {
            atomic_file::create_parents(&path)?;
            atomic_file::write(
                &path,
                serde_json::to_vec(&attachment)?,
                FileMode::Ordinary,
                Durability::Durable,
            )
        };
        tokio::task::spawn_blocking(write)
            .await
            .unwrap_or_else(|e| Err(e.into()))
            .map_err(file_error(&self.0))
    }

    /// Removes the pin and the record.
    pub fn remove(&self, attachment: &Attachment) -> Result<(), CniError> {
        netns::unpin(&attachment.netns).map_err(file_error(&attachment.netns))?;
        remove_file(&self.path(&attachment.uid))
    }

    /// Removes all pins and records, without running a plugin.
    pub fn remove_all(&self) -> Result<(), CniError> {
        self.uids()?
            .iter()
            .try_for_each(|uid| self.get(uid)?.map_or(Ok(()), |attachment| self.remove(&attachment)))
    }

    fn path(&self, uid: &str) -> PathBuf {
        self.0.join(format!("{uid}.json"))
    }
}

fn remove_file(path: &Path) -> Result<(), CniError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(file_error(path)),
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> CniError {
    move |source| CniError::File { path: path.to_owned(), source }
}
