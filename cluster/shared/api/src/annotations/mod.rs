//! Trireme's own annotations. `settings` has those that users set, `values` their types, and this file those that several components share.

pub mod other_products;
pub mod reserved_addresses;
mod settings;
mod values;

pub use settings::*;
pub use values::*;

/// On a workload: digests of the ConfigMaps and Secrets that the pods of its template have started with.
pub const CONFIGURATION_DIGESTS: &str = "trireme.io/configuration-digests";

/// On a pod template: the change of a ConfigMap or Secret that caused the last roll.
pub const ROLLED_FOR: &str = "trireme.io/rolled-for";

/// Label of a pod template: the version of that change. A manifest with an empty `annotations` removes [`ROLLED_FOR`], but the
/// labels of a template are never empty.
pub const ROLL_LABEL: &str = "trireme.io/roll";

/// On a pod: the time, in RFC 3339, at which an eviction asked for its replacement.
pub const REPLACEMENT_REQUESTED: &str = "trireme.io/replacement-requested";

/// On a pod: the name of the pod on an unreachable node for which it is an extra replica. It preempts no pod.
pub const EXTRA_REPLICA_FOR: &str = "trireme.io/extra-replica-for";

/// On `kube-system`: unless it is `false`, servers of release 0.5 take a toleration for a request for fencing.
pub const FENCE_BY_TOLERATION: &str = "trireme.io/fence-by-toleration";

/// On `kube-system` of a cluster from before release 0.4: the release that has annotated its fenced workloads.
pub const FENCING_UPGRADED: &str = "trireme.io/fencing-upgraded";

/// Value of [`CRON_TIME_ZONE`] for the time zone of the server that runs the controllers. That server replaces it by the zone's name.
pub const LOCAL_TIME_ZONE: &str = "Local";

/// Value of [`KEEP_DATA`] that a volume has inherited from its claim.
pub const ERASED_BY_CLAIM: &str = "false-by-claim";
/// Value of [`KEEP_DATA`] that a volume has inherited from its class.
pub const ERASED_BY_CLASS: &str = "false-by-class";

/// Value of [`RESTORE_DATA`] until the node has answered.
pub const DATA_REQUESTED: &str = "requested";
/// Value of [`RESTORE_DATA`] after the data is back in the volume.
pub const DATA_RESTORED: &str = "restored";
/// Value of [`RESTORE_DATA`] that asks for a copy of the volume in [`COPY_OF`].
pub const COPY_REQUESTED: &str = "copy-requested";

/// On a PersistentVolume: the UIDs of a claim and of the successors that undo has restored, separated by spaces.
pub const RESTORED_CLAIMS: &str = "trireme.io/restored-claims";

/// On a local PersistentVolume: the node with its directory.
pub const VOLUME_NODE: &str = "trireme.io/node";

/// Name of the Lease that `trireme undo` holds in a namespace while it swaps volumes.
pub const SWAP_LEASE: &str = "trireme-undo";
/// On the [`SWAP_LEASE`]: names of claims, separated by spaces. Until the Lease expires, only its holder can create them.
pub const RESERVED_CLAIMS: &str = "trireme.io/reserved-claims";
