//! Disks on this node: shares one device and one file system among the pods that use a logical unit. Blocking. Callers
//! hold the lock of the target.

use std::path::PathBuf;
use std::{fs, io};

use rustix::fs::StatVfsMountFlags;

use super::super::file_system::{self, FileSystem};
use super::error::{IscsiError, at};
use super::host::IscsiHost;
use super::initiator::{Credentials, Initiator};
use super::journal::{self, Entry};
use super::volume::IscsiVolume;
use crate::volumes::layout::{Layout, is_mount_point};

pub struct Disks {
    pub layout: Layout,
    pub host: IscsiHost,
}

impl Disks {
    pub fn entries(&self) -> Result<Vec<Entry>, IscsiError> {
        journal::all(&self.layout).map_err(at(&self.layout.pods()))
    }

    pub fn record(&self, entry: &Entry) -> Result<(), IscsiError> {
        entry.write(&self.layout).map_err(at(&entry.path(&self.layout)))
    }

    /// Returns the mount point or the device of a volume that is set up.
    pub fn find(&self, entry: &Entry) -> Result<Option<PathBuf>, IscsiError> {
        let path = entry.path(&self.layout);
        if !entry.is_block {
            return Ok(is_mount_point(&path).map_err(at(&path))?.then_some(path));
        }
        let Ok(linked) = fs::read_link(&path) else { return Ok(None) };
        let paths = self.host.paths(&entry.disk)?;
        let is_path = paths.iter().any(|name| self.host.device_file(name) == linked);
        if is_path || self.host.multipath_device(&paths)?.as_ref() == Some(&linked) {
            return Ok(Some(linked));
        }
        // A container may still have it open, and the name may belong to another disk by now.
        Err(IscsiError::Lost(linked))
    }

    /// Returns the other users of the logical unit that are set up, each with its mount point or device.
    ///
    /// # Errors
    /// `Conflict` if one of them has another device for it: two caches of one disk would corrupt it.
    pub fn other_users(&self, entry: &Entry) -> Result<Vec<(Entry, PathBuf)>, IscsiError> {
        let mut users = Vec::new();
        for other in self.entries()? {
            if other.is_same_volume(entry) || !other.disk.is_same_unit(&entry.disk) {
                continue;
            }
            let Some(path) = self.find(&other)? else { continue };
            if other.disk != entry.disk {
                return Err(IscsiError::Conflict(
                    "other portals, or another iscsiInterface or initiatorName",
                ));
            }
            if other.is_block != entry.is_block {
                return Err(IscsiError::Conflict("another volumeMode"));
            }
            users.push((other, path));
        }
        Ok(users)
    }

    /// Sets up a volume that is in the journal. Returns its mount point or its device.
    pub fn set_up(
        &self,
        entry: &Entry,
        volume: &IscsiVolume,
        credentials: &Credentials,
        read_only: bool,
    ) -> Result<PathBuf, IscsiError> {
        let (path, shared) = (entry.path(&self.layout), self.other_users(entry)?.pop().map(|(_, path)| path));
        let connect = || Initiator { host: &self.host, disk: &entry.disk }.connect(volume, credentials);
        if entry.is_block {
            let device = shared.map_or_else(connect, Ok)?;
            fs::create_dir_all(self.layout.iscsi_links(&entry.pod_uid)).map_err(at(&path))?;
            std::os::unix::fs::symlink(&device, &path).map_err(at(&path))?;
            return Ok(device);
        }
        let mounted = Entry { may_be_mounted: true, ..entry.clone() };
        if let Some(shared) = shared {
            let flags = rustix::fs::statvfs(&shared).map_err(|error| at(&shared)(error.into()))?.f_flag;
            if flags.contains(StatVfsMountFlags::RDONLY) && !read_only {
                return Err(IscsiError::Conflict("a read-only file system"));
            }
            self.record(&mounted)?;
            fs::create_dir_all(&path).map_err(at(&path))?;
            rustix::mount::mount_bind(&shared, &path).map_err(|error| at(&path)(error.into()))?;
        } else {
            let device = connect()?;
            if file_system::is_busy(&device) {
                return Err(IscsiError::Busy(device));
            }
            self.record(&mounted)?;
            let wanted =
                FileSystem { fs_type: volume.fs_type(), mount_options: &volume.mount_options, read_only };
            file_system::mount(self.host.programs(), &device, &path, wanted)?;
        }
        Ok(path)
    }

    /// Unmounts a volume and removes it from the journal. The last user of a disk disconnects it.
    pub fn tear_down(&self, entry: &Entry) -> Result<(), IscsiError> {
        let path = entry.path(&self.layout);
        if entry.is_block {
            self.remove_link(entry)?;
        } else {
            file_system::unmount(&path)
                .and_then(|()| self.layout.remove_mount_point(&entry.pod_uid, &path))
                .map_err(at(&path))?;
        }
        let mut others = self.entries()?;
        others.retain(|other| !other.is_same_volume(entry));
        let users: Vec<&Entry> = others.iter().filter(|other| other.disk.is_same_unit(&entry.disk)).collect();
        let was_last_mount = entry.may_be_mounted && !users.iter().any(|user| user.may_be_mounted);
        let is_shared = users.iter().any(|user| user.disk.interface == entry.disk.interface);
        match self.host.device(&entry.disk)?.filter(|device| file_system::is_busy(device)) {
            // No other node may mount the file system before the kernel has released it.
            Some(device) if was_last_mount => return Err(IscsiError::Busy(device)),
            _ if is_shared => {}
            Some(device) => {
                tracing::warn!(device = %device.display(), "iSCSI device stays connected: it is in use")
            }
            None => {
                let disks: Vec<_> = others.iter().map(|other| &other.disk).collect();
                Initiator { host: &self.host, disk: &entry.disk }.disconnect(&disks)?;
            }
        }
        entry.remove(&self.layout).map_err(at(&path))
    }

    fn remove_link(&self, entry: &Entry) -> Result<(), IscsiError> {
        let path = entry.path(&self.layout);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(&path)(error)),
            _ => Ok(()),
        }
    }
}
