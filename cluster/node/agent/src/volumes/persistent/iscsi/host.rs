//! The machine's programs, and its iSCSI sessions and SCSI devices in sysfs. Blocking.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::super::programs::Programs;
use super::error::{IscsiError, at};
use super::volume::Disk;

/// Locations of the machine's devices and programs for iSCSI volumes.
#[derive(Clone, Debug)]
pub struct IscsiHost {
    /// Directory that contains `sys` and `dev`.
    pub root: PathBuf,
    /// `PATH` for `iscsiadm` and other programs; by default that of the agent.
    pub search_path: Option<OsString>,
}

impl Default for IscsiHost {
    fn default() -> Self {
        IscsiHost { root: "/".into(), search_path: None }
    }
}

/// Session with a target, at one portal.
pub(super) struct Session {
    pub portal: SocketAddr,
    /// Number of its SCSI host.
    host: String,
    dir: PathBuf,
}

impl Session {
    fn target_dir(&self) -> PathBuf {
        self.dir.join(format!("target{}:0:0", self.host))
    }

    fn unit_dir(&self, lun: i32) -> PathBuf {
        self.target_dir().join(format!("{}:0:0:{lun}", self.host))
    }

    /// Returns the name of the block device of a logical unit, such as `sdb`, once the kernel has found it.
    pub fn device(&self, lun: i32) -> Result<Option<String>, IscsiError> {
        Ok(entries(&self.unit_dir(lun).join("block"), "")?.pop())
    }

    /// Returns whether the session has block devices of other logical units.
    pub fn has_other_devices(&self, lun: i32) -> Result<bool, IscsiError> {
        let mut units = entries(&self.target_dir(), "")?.into_iter().map(|name| self.target_dir().join(name));
        Ok(units.any(|unit| unit != self.unit_dir(lun) && unit.join("block").exists()))
    }

    /// Removes the device of a logical unit from the kernel, which flushes its caches.
    pub fn delete_device(&self, lun: i32) -> Result<(), IscsiError> {
        let unit = self.unit_dir(lun);
        if unit.exists() { fs::write(unit.join("delete"), "1").map_err(at(&unit)) } else { Ok(()) }
    }
}

impl IscsiHost {
    pub(super) fn programs(&self) -> Programs<'_> {
        Programs { search_path: self.search_path.as_deref() }
    }

    /// Returns the sessions through which a disk can be reached, in the order of its portals.
    pub(super) fn sessions(&self, disk: &Disk) -> Result<Vec<Session>, IscsiError> {
        let hosts = self.root.join("sys/class/iscsi_host");
        let mut found = Vec::new();
        for host in entries(&hosts, "host")? {
            let device = hosts.join(format!("host{host}/device"));
            for number in entries(&device, "session")? {
                let dir = device.join(format!("session{number}"));
                let attributes = dir.join(format!("iscsi_session/session{number}"));
                let is = |name: &str, value: &str| {
                    attribute(&attributes.join(name)).is_some_and(|text| text == value)
                };
                if !is("targetname", &disk.iqn) || !is("ifacename", &disk.interface) {
                    continue;
                }
                let connection =
                    dir.join(format!("connection{number}:0/iscsi_connection/connection{number}:0"));
                // The current address differs from the persistent one after a redirect by the target.
                let mut addresses =
                    ["persistent_", ""].into_iter().filter_map(|prefix| address(&connection, prefix));
                let portal = addresses.find(|address| disk.portals.contains(address));
                found.extend(portal.map(|portal| Session { portal, host: host.clone(), dir }));
            }
        }
        found.sort_by_key(|session| session.portal);
        Ok(found)
    }

    /// Makes the kernel look for one logical unit.
    pub(super) fn scan(&self, session: &Session, lun: i32) -> Result<(), IscsiError> {
        let file = self.root.join(format!("sys/class/scsi_host/host{}/scan", session.host));
        fs::write(&file, format!("0 0 {lun}")).map_err(at(&file))
    }

    /// Returns the names of a disk's block devices, one for each path.
    pub(super) fn paths(&self, disk: &Disk) -> Result<Vec<String>, IscsiError> {
        self.sessions(disk)?.iter().filter_map(|session| session.device(disk.lun).transpose()).collect()
    }

    /// Returns the multipath device that combines these paths, if multipathd has created one.
    pub(super) fn multipath_device(&self, paths: &[String]) -> Result<Option<PathBuf>, IscsiError> {
        let block = self.root.join("sys/block");
        for path in paths {
            for holder in entries(&block.join(path).join("holders"), "")? {
                if attribute(&block.join(&holder).join("dm/uuid"))
                    .is_some_and(|uuid| uuid.starts_with("mpath-"))
                {
                    return Ok(Some(self.device_file(&holder)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the device to use for a disk: its multipath device, or else its first path.
    pub(super) fn device(&self, disk: &Disk) -> Result<Option<PathBuf>, IscsiError> {
        let paths = self.paths(disk)?;
        Ok(self.multipath_device(&paths)?.or_else(|| Some(self.device_file(paths.first()?))))
    }

    pub(super) fn has_multipath(&self) -> bool {
        self.root.join("sys/module/dm_multipath").exists()
    }

    pub(super) fn device_file(&self, name: &str) -> PathBuf {
        self.root.join("dev").join(name)
    }
}

/// Returns the rest of each name in `dir` that starts with `prefix`; none if the directory does not exist.
fn entries(dir: &Path, prefix: &str) -> Result<Vec<String>, IscsiError> {
    let all = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(at(dir))?,
    };
    let names = all.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>().map_err(at(dir))?;
    Ok(names.iter().filter_map(|name| Some(name.to_str()?.strip_prefix(prefix)?.to_owned())).collect())
}

/// Reads an attribute in sysfs. Some are unreadable while a session is being set up, or has lost its connection.
fn attribute(file: &Path) -> Option<String> {
    Some(fs::read_to_string(file).ok()?.trim().to_owned())
}

fn address(connection: &Path, prefix: &str) -> Option<SocketAddr> {
    let part = |name: &str| attribute(&connection.join(format!("{prefix}{name}")));
    Some(SocketAddr::new(part("address")?.parse().ok()?, part("port")?.parse().ok()?))
}
