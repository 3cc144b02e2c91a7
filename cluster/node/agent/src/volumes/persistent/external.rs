//! Volumes that need the API, a CSI driver or a storage server, before and after they are resolved.

use std::path::PathBuf;

use super::claims::ClaimedVolume;
use super::csi::CsiMount;
use super::iscsi::IscsiVolume;
use super::nfs::NfsVolume;

/// Source of a volume that is not fully described by the pod, or is on another machine.
pub(crate) enum ExternalSource {
    Claim(ClaimedVolume),
    Csi { mount: Box<CsiMount>, is_exclusive: bool },
    Iscsi { source: Box<IscsiVolume>, read_only: bool, is_exclusive: bool },
    Nfs { source: NfsVolume, read_only: bool, is_exclusive: bool },
}

impl ExternalSource {
    pub fn into_unused(self) -> ResolvedVolume {
        let (ExternalSource::Claim(ClaimedVolume { is_exclusive, .. })
        | ExternalSource::Csi { is_exclusive, .. }
        | ExternalSource::Iscsi { is_exclusive, .. }
        | ExternalSource::Nfs { is_exclusive, .. }) = self;
        ResolvedVolume::Unused { is_exclusive }
    }
}

/// Volume from an [`ExternalSource`], ready to be set up.
pub(crate) enum ResolvedVolume {
    Claimed(ClaimedVolume),
    /// Mounted by a CSI driver, or from a server. `is_exclusive`: usable on one node at a time.
    Mounted {
        path: PathBuf,
        read_only: bool,
        is_exclusive: bool,
    },
    /// No container uses it. It counts for fencing all the same, because the servers judge a pod by all its volumes.
    Unused {
        is_exclusive: bool,
    },
}

impl ResolvedVolume {
    pub fn is_exclusive(&self) -> bool {
        match self {
            ResolvedVolume::Claimed(claimed) => claimed.is_exclusive,
            ResolvedVolume::Mounted { is_exclusive, .. } | ResolvedVolume::Unused { is_exclusive } => {
                *is_exclusive
            }
        }
    }
}
