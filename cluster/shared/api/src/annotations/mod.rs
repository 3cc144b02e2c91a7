//! Trireme's own annotations that several components read.

pub mod other_products;
pub mod reserved_addresses;

/// On a workload: digests of the ConfigMaps and Secrets that the pods of its template have started with.
pub const CONFIGURATION_DIGESTS: &str = "trireme.io/configuration-digests";

/// On a pod template: the change of a ConfigMap or Secret that caused the last roll.
pub const ROLLED_FOR: &str = "trireme.io/rolled-for";

/// Label of a pod template: the version of that change. A manifest with an empty `annotations` removes [`ROLLED_FOR`], but the
/// labels of a template are never empty.
pub const ROLL_LABEL: &str = "trireme.io/roll";

/// On any object. While it has another value than `false`, the object cannot be deleted.
pub const DELETE_PROTECTION: &str = "trireme.io/delete-protection";

/// On a Deployment or a namespace: `true` starts the replacement of a pod before its eviction, `false` does not.
pub const REPLACE_BEFORE_EVICTION: &str = "trireme.io/replace-before-eviction";

/// On a pod: the time, in RFC 3339, at which an eviction asked for its replacement.
pub const REPLACEMENT_REQUESTED: &str = "trireme.io/replacement-requested";

/// On a pod: the name of the pod on an unreachable node for which it is an extra replica. It preempts no pod.
pub const EXTRA_REPLICA_FOR: &str = "trireme.io/extra-replica-for";

/// On a pod: `false` stops its containers without waiting until nodes and gateways have stopped sending to it.
pub const WAIT_FOR_PROXIES: &str = "trireme.io/wait-for-proxies";

/// On the namespace `kube-system`: the time zone of CronJobs without `timeZone`, a name or [`LOCAL_TIME_ZONE`]. Clusters from
/// before release 0.5 lack it, and use UTC.
pub const CRON_TIME_ZONE: &str = "trireme.io/cron-time-zone";
/// Value of [`CRON_TIME_ZONE`] for the time zone of the server that runs the controllers.
pub const LOCAL_TIME_ZONE: &str = "Local";

/// On a local PersistentVolume that is created again after its deletion: [`DATA_REQUESTED`] asks its node for the kept data.
/// The node replaces the value by [`DATA_RESTORED`], or by the reason why it has no data.
pub const RESTORE_DATA: &str = "trireme.io/restore-data";
/// Value of [`RESTORE_DATA`] until the node has answered.
pub const DATA_REQUESTED: &str = "requested";
/// Value of [`RESTORE_DATA`] after the data is back in the volume.
pub const DATA_RESTORED: &str = "restored";
/// Value of [`RESTORE_DATA`] that asks for a copy of the volume in [`COPY_OF`]. Release 0.3 ignores it.
pub const COPY_REQUESTED: &str = "copy-requested";
/// On a local PersistentVolume: the name of the directory on the same node from which its data is copied.
pub const COPY_OF: &str = "trireme.io/copy-of";

/// On a PersistentVolume: the UIDs of a claim and of the successors that undo has restored, separated by spaces.
pub const RESTORED_CLAIMS: &str = "trireme.io/restored-claims";

/// On a local PersistentVolume: the node with its directory.
pub const VOLUME_NODE: &str = "trireme.io/node";

/// On a local PersistentVolume, its claim or its class: with another value than `true`, the node erases the data of the
/// deleted volume at once.
pub const KEEP_DATA: &str = "trireme.io/keep-data";

/// Name of the Lease that `trireme undo` holds in a namespace while it swaps volumes.
pub const SWAP_LEASE: &str = "trireme-undo";
/// On the [`SWAP_LEASE`]: names of claims, separated by spaces. Until the Lease expires, only its holder can create them.
pub const RESERVED_CLAIMS: &str = "trireme.io/reserved-claims";
