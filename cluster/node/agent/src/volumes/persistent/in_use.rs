//! Volumes in use by the node, as listed in its status (`volumesInUse`), and how far the API server has received the
//! list.
//!
//! The cluster detaches volumes that no node lists as in use. A volume is therefore mounted only after it was reported.

use parking_lot::Mutex;
use tokio::sync::watch;

/// Prefix of the names of iSCSI volumes in the list. All others belong to CSI drivers.
pub const ISCSI_PREFIX: &str = "kubernetes.io/iscsi/";

/// List of volumes in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeList {
    /// Incremented with each change.
    pub version: u64,
    /// `None`: not determined yet.
    pub names: Option<Vec<String>>,
}

#[derive(Debug, Default)]
pub struct VolumesInUse {
    current: watch::Sender<VolumeList>,
    /// Names of the iSCSI volumes, also while those of CSI drivers are not determined.
    iscsi: Mutex<Vec<String>>,
    /// Version that the Node's status contains.
    reported: watch::Sender<u64>,
}

impl VolumesInUse {
    /// Sets the CSI volumes in use. Returns the version of the list.
    pub fn set(&self, names: Vec<String>) -> u64 {
        self.publish(names, &self.iscsi.lock())
    }

    /// Sets the iSCSI volumes in use. Returns the version of the list; `None` while it is not determined.
    pub fn set_iscsi(&self, names: Vec<String>) -> Option<u64> {
        let mut iscsi = self.iscsi.lock();
        *iscsi = names;
        let mut csi = self.current().names?;
        csi.retain(|name| !name.starts_with(ISCSI_PREFIX));
        Some(self.publish(csi, &iscsi))
    }

    fn publish(&self, mut names: Vec<String>, iscsi: &[String]) -> u64 {
        names.extend_from_slice(iscsi);
        self.current.send_if_modified(|current| {
            let changed = current.names.as_ref() != Some(&names);
            if changed {
                *current = VolumeList { version: current.version + 1, names: Some(names) };
            }
            changed
        });
        self.current().version
    }

    pub fn current(&self) -> VolumeList {
        self.current.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<VolumeList> {
        self.current.subscribe()
    }

    /// Records that the Node's status contains the list of this version or a later one.
    pub fn set_reported(&self, version: u64) {
        self.reported.send_if_modified(|reported| {
            let newer = *reported < version;
            *reported = version.max(*reported);
            newer
        });
    }

    /// Waits until the API server has received the list of `version`.
    pub async fn wait_until_reported(&self, version: u64) {
        let mut reported = self.reported.subscribe();
        // The sender is a field of `self` and cannot be gone.
        let _known = reported.wait_for(|reported| *reported >= version).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn volumes_used_again_are_reported_again() {
        let in_use = VolumesInUse::default();
        let first = in_use.set(vec!["a".into()]);
        assert!(in_use.wait_until_reported(first).now_or_never().is_none());
        in_use.set_reported(first);
        assert_eq!(in_use.set(vec!["a".into()]), first);
        assert!(in_use.wait_until_reported(first).now_or_never().is_some());
        in_use.set(Vec::new());
        let again = in_use.set(vec!["a".into()]);
        in_use.set_reported(first);
        assert!(
            in_use.wait_until_reported(again).now_or_never().is_none(),
            "the cluster may have detached it meanwhile"
        );
    }

    #[test]
    fn csi_and_iscsi_volumes_do_not_replace_each_other() {
        let in_use = VolumesInUse::default();
        let disk = format!("{ISCSI_PREFIX}d");
        assert_eq!((in_use.set_iscsi(vec![disk.clone()]), in_use.current().names), (None, None));
        in_use.set(vec!["a".into()]);
        assert_eq!(in_use.current().names, Some(vec!["a".into(), disk]));
        in_use.set_iscsi(Vec::new());
        assert_eq!(in_use.current().names, Some(vec!["a".into()]));
    }
}
