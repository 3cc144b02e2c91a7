//! Volumes that need the API, a CSI driver or a storage server, before and after they are resolved.

use std::path::PathBuf;

use super::claims::ClaimedVolume;
use super::csi::CsiMount;
use super::iscsi::IscsiVolume;
use super::nfs::NfsVolume;

/// Source of a volume that is not fully described by the pod, or is on another machine.
pub(super) enum ExternalSource {
    Claim(ClaimedVolume),
    Csi { mount: Box<CsiMount>, is_exclusive: bool },
    Iscsi { source: Box<IscsiVolume>, read_only: bool, is_exclusive: bool },
    Nfs { source: NfsVolume, read_only: bool, is_exclusive: bool },
}

/// Volume from an [`ExternalSource`], ready to be set up.
pub(super) enum ResolvedVolume {
    Claimed(ClaimedVolume),
    /// Mounted by a CSI driver, or from a server. `is_exclusive`: usable on one node at a time.
    Mounted {
        path: PathBuf,
        read_only: bool,
        is_exclusive: bool,
    },
}

impl ResolvedVolume {
    pub fn is_exclusive(&self) -> bool {
        match self {
            ResolvedVolume::Claimed(claimed) => claimed.is_exclusive,
            ResolvedVolume::Mounted { is_exclusive, .. } => *is_exclusive,
        }
    }
}
