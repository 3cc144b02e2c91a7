//! Login and logout through the machine's `iscsiadm`. Blocking.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Secret;

use super::super::programs::ProgramError;
use super::error::IscsiError;
use super::host::IscsiHost;
use super::volume::{Disk, IscsiVolume};

/// Time for the kernel to find a logical unit, and then for multipathd to combine its paths.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
const MULTIPATH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Exit codes of `iscsiadm`.
const SESSION_NOT_FOUND: i32 = 2;
const EXISTS: i32 = 15;
const NO_OBJECTS: i32 = 21;

/// Names and values of CHAP settings in a record of open-iscsi.
type Settings = Vec<(String, String)>;

/// CHAP credentials for discovery and for sessions. Empty without CHAP.
#[derive(Default)]
pub struct Credentials {
    discovery: Settings,
    session: Settings,
}

impl Credentials {
    /// Reads the credentials that a volume requires from its Secret, whose keys are the names of the settings.
    pub fn from_secret(volume: &IscsiVolume, secret: &Secret) -> Result<Credentials, IscsiError> {
        let settings = |is_enabled: Option<bool>, prefix: &str| {
            let mut settings = Settings::new();
            if is_enabled != Some(true) {
                return Ok(settings);
            }
            settings.push((format!("{prefix}.authmethod"), "CHAP".to_owned()));
            for (name, is_required) in
                [("username", true), ("password", true), ("username_in", false), ("password_in", false)]
            {
                let key = format!("{prefix}.{name}");
                match secret.data.as_ref().and_then(|data| data.get(&key)).filter(|value| !value.0.is_empty())
                {
                    Some(value) => settings.push((key, String::from_utf8_lossy(&value.0).into_owned())),
                    None if is_required => {
                        return Err(IscsiError::NoCredentials {
                            secret: secret.metadata.name.clone().unwrap_or_default(),
                            key,
                        });
                    }
                    None => {}
                }
            }
            Ok(settings)
        };
        Ok(Credentials {
            discovery: settings(volume.source.chap_auth_discovery, "discovery.sendtargets.auth")?,
            session: settings(volume.source.chap_auth_session, "node.session.auth")?,
        })
    }
}

/// Sessions of one disk.
pub struct Initiator<'a> {
    pub host: &'a IscsiHost,
    pub disk: &'a Disk,
}

impl Initiator<'_> {
    /// Logs in at all portals that have no session yet, and returns the disk's device. One portal is sufficient.
    pub fn connect(&self, volume: &IscsiVolume, credentials: &Credentials) -> Result<PathBuf, IscsiError> {
        let Initiator { host, disk } = self;
        let existing = host.sessions(disk)?;
        if let Some(name) = volume.initiator_name().filter(|_| existing.is_empty()) {
            self.create_interface(volume.interface(), name)?;
        }
        let mut failure = None;
        for portal in
            disk.portals.iter().filter(|portal| existing.iter().all(|session| session.portal != **portal))
        {
            if let Err(error) = self.log_in(*portal, credentials) {
                tracing::warn!(%portal, iqn = disk.iqn, %error, "iSCSI login failed");
                failure = Some(error);
            }
        }
        let sessions = host.sessions(disk)?;
        if let Some(error) = failure.filter(|_| sessions.is_empty()) {
            return Err(error);
        }
        sessions.iter().try_for_each(|session| host.scan(session, disk.lun))?;
        wait_until(DEVICE_TIMEOUT, || {
            let paths = host.paths(disk)?;
            Ok(paths.len() >= sessions.len() && paths.iter().all(|name| host.device_file(name).exists()))
        })?;
        if disk.portals.len() > 1 && host.has_multipath() {
            wait_until(MULTIPATH_TIMEOUT, || Ok(host.multipath_device(&host.paths(disk)?)?.is_some()))?;
        }
        host.device(disk)?.ok_or_else(|| IscsiError::NoDevice { iqn: disk.iqn.clone(), lun: disk.lun })
    }

    /// Removes the disk's devices. Ends the sessions that neither the disks in `others` nor other programs use.
    pub fn disconnect(&self, others: &[&Disk]) -> Result<(), IscsiError> {
        let Initiator { host, disk } = self;
        if let Some(device) = host.multipath_device(&host.paths(disk)?)? {
            host.programs().run("multipath", &["-f", &device.to_string_lossy()])?;
        }
        let mut unused = disk.portals.clone();
        unused.retain(|portal| !others.iter().any(|other| other.shares_session(disk, *portal)));
        let sessions = host.sessions(disk)?;
        for session in &sessions {
            session.delete_device(disk.lun)?;
            if session.has_other_devices(disk.lun)? {
                unused.retain(|portal| *portal != session.portal);
            }
        }
        for portal in &unused {
            let node = self.node_record(*portal);
            if sessions.iter().any(|session| session.portal == *portal) {
                allow(&[SESSION_NOT_FOUND, NO_OBJECTS], self.iscsiadm(&node, &["--logout"]))?;
            }
            self.delete(&node);
        }
        let is_shared = others.iter().any(|other| other.interface == disk.interface);
        if disk.owns_interface && !is_shared && unused == disk.portals {
            self.delete(&interface_record(&disk.interface));
        }
        Ok(())
    }

    fn log_in(&self, portal: SocketAddr, credentials: &Credentials) -> Result<(), IscsiError> {
        let address = portal.to_string();
        let interface = &self.disk.interface;
        let discovery =
            ["-m", "discoverydb", "-t", "sendtargets", "-p", &address, "-I", interface].map(str::to_owned);
        if let Err(error) = self.iscsiadm(&discovery, &["-o", "new"]) {
            tracing::debug!(%error, "iSCSI discovery record not created: it may exist");
        }
        self.set_credentials(&discovery, &credentials.discovery)?;
        // A record of a failed attempt must not keep its credentials for the next one.
        self.iscsiadm(&discovery, &["--discover"]).inspect_err(|_| self.delete(&discovery))?;
        let node = self.node_record(portal);
        // No login at boot, and no devices for the logical units of other nodes.
        self.set(&node, "node.startup", "manual")?;
        self.set(&node, "node.session.scan", "manual")?;
        self.set_credentials(&node, &credentials.session)?;
        allow(&[EXISTS], self.iscsiadm(&node, &["--login"])).inspect_err(|_| self.delete(&node))
    }

    /// Creates the disk's interface as a copy of `template` with another initiator name.
    fn create_interface(&self, template: &str, initiator_name: &str) -> Result<(), IscsiError> {
        let shown = self.iscsiadm(&interface_record(template), &["-o", "show"])?;
        let own = interface_record(&self.disk.interface);
        allow(&[EXISTS], self.iscsiadm(&own, &["-o", "new"]))?;
        for (name, value) in shown.lines().filter_map(|line| line.split_once(" = ")) {
            if name.starts_with("iface.")
                && name != "iface.iscsi_ifacename"
                && !matches!(value, "<empty>" | "0")
            {
                self.set(&own, name, value)?;
            }
        }
        self.set(&own, "iface.initiatorname", initiator_name)
    }

    fn node_record(&self, portal: SocketAddr) -> [String; 8] {
        ["-m", "node", "-p", &portal.to_string(), "-T", &self.disk.iqn, "-I", &self.disk.interface]
            .map(str::to_owned)
    }

    /// Sets credentials. Errors, which become events, do not contain their values.
    fn set_credentials(&self, record: &[String], settings: &Settings) -> Result<(), IscsiError> {
        settings.iter().try_for_each(|(name, value)| {
            self.set(record, name, value).map_err(|error| match error {
                IscsiError::Program(ProgramError::Failed { status, output, .. }) => {
                    IscsiError::Program(ProgramError::Failed {
                        command: format!("iscsiadm {} -o update -n {name}", record.join(" ")),
                        status,
                        output: output.replace(value, "[redacted]"),
                    })
                }
                other => other,
            })
        })
    }

    fn set(&self, record: &[String], name: &str, value: &str) -> Result<(), IscsiError> {
        self.iscsiadm(record, &["-o", "update", "-n", name, "-v", value]).map(drop)
    }

    /// Deletes a record. One that remains does no harm, and must not keep a pod from being removed.
    fn delete(&self, record: &[String]) {
        if let Err(error) = allow(&[NO_OBJECTS], self.iscsiadm(record, &["-o", "delete"])) {
            tracing::warn!(%error, "record of open-iscsi not deleted");
        }
    }

    /// Runs an operation on a record in the database of open-iscsi.
    fn iscsiadm(&self, record: &[String], operation: &[&str]) -> Result<String, IscsiError> {
        let arguments: Vec<&str> =
            record.iter().map(String::as_str).chain(operation.iter().copied()).collect();
        Ok(self.host.programs().run("iscsiadm", &arguments)?)
    }
}

fn interface_record(name: &str) -> [String; 4] {
    ["-m", "iface", "-I", name].map(str::to_owned)
}

/// Treats these exit codes as success.
fn allow(codes: &[i32], result: Result<String, IscsiError>) -> Result<(), IscsiError> {
    match result {
        Err(error) if !error.exit_code().is_some_and(|code| codes.contains(&code)) => Err(error),
        _ => Ok(()),
    }
}

/// Polls a condition in sysfs, which has no change notifications, at most for `timeout`.
fn wait_until(timeout: Duration, is_met: impl Fn() -> Result<bool, IscsiError>) -> Result<(), IscsiError> {
    let deadline = Instant::now() + timeout;
    while !is_met()? && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
