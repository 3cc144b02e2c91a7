//! Description of an iSCSI volume, from a pod or a PersistentVolume. Pure.

use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{
    ISCSIPersistentVolumeSource, ISCSIVolumeSource, PersistentVolumeSpec, SecretReference,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::super::in_use::ISCSI_PREFIX;
use super::error::IscsiError;

const DEFAULT_PORT: u16 = 3260;

/// Logical unit of an iSCSI target, and how a pod uses it.
#[derive(Clone, Debug, PartialEq)]
pub struct IscsiVolume {
    pub source: ISCSIPersistentVolumeSource,
    /// `accessModes` of its PersistentVolume; empty for an inline volume.
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    pub is_block: bool,
}

/// Use of a volume in relation to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Waits until no other node has exclusive access, and then excludes other nodes.
    Exclusive,
    /// Waits likewise, because even a read-only mount replays the journal of a file system. Excludes no other node.
    SharedRead,
    /// `ReadWriteMany`: the pods coordinate their writes.
    SharedWrite,
}

/// Logical unit with resolved addresses: all that is needed to find its devices and to log out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    pub iqn: String,
    pub lun: i32,
    /// Sorted.
    pub portals: Vec<SocketAddr>,
    /// Interface of open-iscsi for its sessions.
    pub interface: String,
    /// The interface was created for an `initiatorName`, and is deleted with its last session.
    pub owns_interface: bool,
}

impl IscsiVolume {
    pub fn inline(source: &ISCSIVolumeSource) -> IscsiVolume {
        let source = source.clone();
        let source = ISCSIPersistentVolumeSource {
            chap_auth_discovery: source.chap_auth_discovery,
            chap_auth_session: source.chap_auth_session,
            fs_type: source.fs_type,
            initiator_name: source.initiator_name,
            iqn: source.iqn,
            iscsi_interface: source.iscsi_interface,
            lun: source.lun,
            portals: source.portals,
            read_only: source.read_only,
            secret_ref: source
                .secret_ref
                .map(|secret| SecretReference { name: Some(secret.name), namespace: None }),
            target_portal: source.target_portal,
        };
        IscsiVolume { source, access_modes: Vec::new(), mount_options: Vec::new(), is_block: false }
    }

    /// Returns the volume of a PersistentVolume; `None` if it has another type.
    pub fn persistent(spec: &PersistentVolumeSpec) -> Option<IscsiVolume> {
        Some(IscsiVolume {
            source: spec.iscsi.clone()?,
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
        })
    }

    pub fn is_read_only(&self) -> bool {
        self.source.read_only == Some(true) || self.mount_options.iter().any(|option| option == "ro")
    }

    pub fn access(&self, read_only: bool) -> Access {
        let allows = |mode: &str| self.access_modes.iter().any(|allowed| allowed == mode);
        // Two nodes that mount an ordinary file system destroy it, whatever their pods do.
        let is_shareable = self.is_block || matches!(self.source.fs_type.as_deref(), Some("gfs2" | "ocfs2"));
        if allows("ReadWriteMany") && is_shareable {
            Access::SharedWrite
        } else if read_only
            && (allows("ReadOnlyMany") || allows("ReadWriteMany") || self.access_modes.is_empty())
        {
            Access::SharedRead
        } else {
            Access::Exclusive
        }
    }

    /// Returns its name in `volumesInUse` of a Node.
    pub fn unique_name(&self) -> String {
        format!(
            "{ISCSI_PREFIX}{}:{}:{}",
            with_port(&self.source.target_portal),
            self.source.iqn,
            self.source.lun
        )
    }

    /// Returns all portals as `HOST:PORT`.
    pub fn portals(&self) -> Vec<String> {
        let others = self.source.portals.iter().flatten();
        [&self.source.target_portal].into_iter().chain(others).map(|portal| with_port(portal)).collect()
    }

    pub fn interface(&self) -> &str {
        self.source.iscsi_interface.as_deref().filter(|name| !name.is_empty()).unwrap_or("default")
    }

    pub fn initiator_name(&self) -> Option<&str> {
        self.source.initiator_name.as_deref().filter(|name| !name.is_empty())
    }

    pub fn fs_type(&self) -> Option<&str> {
        self.source.fs_type.as_deref().filter(|name| !name.is_empty())
    }

    /// Checks the fields that become parts of file names or program names.
    pub fn check(&self) -> Result<(), IscsiError> {
        let fields = [
            ("iqn", Some(self.source.iqn.as_str())),
            ("initiatorName", self.initiator_name()),
            ("iscsiInterface", Some(self.interface())),
            ("fsType", self.fs_type()),
        ];
        let is_valid = |text: &str| {
            text.starts_with(char::is_alphanumeric)
                && text.chars().all(|c| c.is_alphanumeric() || ".-_:".contains(c))
        };
        match fields
            .into_iter()
            .find_map(|(field, value)| Some((field, value.filter(|value| !is_valid(value))?)))
        {
            Some((field, value)) => Err(IscsiError::Invalid { field, value: value.to_owned() }),
            None => Ok(()),
        }
    }

    /// Returns the logical unit at the resolved addresses of its portals.
    pub fn disk(&self, mut portals: Vec<SocketAddr>) -> Disk {
        portals.sort_unstable();
        portals.dedup();
        let iqn = self.source.iqn.clone();
        let lun = self.source.lun;
        let own = self.initiator_name().map(|initiator| {
            let digest = Sha256::digest(format!("{} {initiator} {iqn}", self.interface()));
            format!("trireme-{}", hex::encode(&digest[..8]))
        });
        let owns_interface = own.is_some();
        Disk {
            iqn,
            lun,
            portals,
            interface: own.unwrap_or_else(|| self.interface().to_owned()),
            owns_interface,
        }
    }
}

impl Disk {
    /// Returns whether both are the same logical unit. Different servers may have targets of the same name.
    pub fn is_same_unit(&self, other: &Disk) -> bool {
        self.iqn == other.iqn
            && self.lun == other.lun
            && self.portals.iter().any(|portal| other.portals.contains(portal))
    }

    /// Returns whether it uses the session that `other` has at `portal`.
    pub fn shares_session(&self, other: &Disk, portal: SocketAddr) -> bool {
        self.iqn == other.iqn && self.interface == other.interface && self.portals.contains(&portal)
    }
}

fn with_port(portal: &str) -> String {
    match portal.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, DEFAULT_PORT).to_string(),
        Err(_) if portal.contains(':') => portal.to_owned(),
        Err(_) => format!("{portal}:{DEFAULT_PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn volume(mut source: Value, modes: &[&str]) -> IscsiVolume {
        (source["iqn"], source["lun"], source["targetPortal"]) =
            (json!("iqn.2026-01.test:a"), json!(1), json!("san"));
        let spec = serde_json::from_value(json!({"iscsi": source, "accessModes": modes})).unwrap();
        IscsiVolume::persistent(&spec).unwrap()
    }

    #[test]
    fn portals_get_the_default_port() {
        let volume = volume(
            json!({"portals": ["10.0.0.1", "10.0.0.1:1", "fd00::1", "[fd00::2]", "[fd00::3]:1"]}),
            &[],
        );
        let expected = "san:3260 10.0.0.1:3260 10.0.0.1:1 [fd00::1]:3260 [fd00::2]:3260 [fd00::3]:1";
        assert_eq!(volume.portals().join(" "), expected);
        assert_eq!(volume.unique_name(), "kubernetes.io/iscsi/san:3260:iqn.2026-01.test:a:1");
    }

    #[test]
    fn writers_exclude_other_nodes_unless_the_volume_allows_many() {
        for (modes, read_only, expected) in [
            (&[][..], false, Access::Exclusive),
            (&[], true, Access::SharedRead),
            (&["ReadWriteOnce"], true, Access::Exclusive),
            (&["ReadWriteOnce", "ReadOnlyMany"], false, Access::Exclusive),
            (&["ReadWriteOnce", "ReadOnlyMany"], true, Access::SharedRead),
            (&["ReadWriteMany"], false, Access::Exclusive),
            (&["ReadWriteMany"], true, Access::SharedRead),
        ] {
            assert_eq!(volume(json!({}), modes).access(read_only), expected, "{modes:?} {read_only}");
        }
        let block = IscsiVolume { is_block: true, ..volume(json!({}), &["ReadWriteMany"]) };
        for shared in [block, volume(json!({"fsType": "gfs2"}), &["ReadWriteMany"])] {
            assert_eq!(shared.access(false), Access::SharedWrite);
        }
    }

    #[test]
    fn names_are_not_paths_or_options() {
        volume(json!({"fsType": "ext4", "iscsiInterface": "bnx2i.00:05:b5:d2:a0:c2"}), &[]).check().unwrap();
        for source in
            [json!({"fsType": "a/b"}), json!({"iscsiInterface": "-o"}), json!({"initiatorName": "iqn a"})]
        {
            assert!(matches!(volume(source, &[]).check(), Err(IscsiError::Invalid { .. })));
        }
    }
}
