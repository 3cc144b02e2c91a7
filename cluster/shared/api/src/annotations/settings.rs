//! The annotations that users set. Their validation and `docs/reference/annotations.md` are made from this table.

// A table of facts.

use super::Values::{self, *};

/// An annotation that users set.
pub struct Setting {
    pub key: &'static str,
    pub effect: &'static str,
    /// The objects that may have it.
    pub objects: &'static str,
    pub values: Values,
    /// The page that explains it, relative to `docs`.
    pub page: &'static str,
}

macro_rules! settings {
    ($(#[doc = $effect:literal] $name:ident = $key:literal on $objects:literal is ($values:expr) see $page:literal;)*) => {
        $(#[doc = $effect] pub const $name: &str = $key;)*

        pub const SETTINGS: &[Setting] = &[$(Setting {
            key: $key,
            effect: $effect.trim_ascii(),
            objects: $objects,
            values: $values,
            page: $page,
        }),*];
    };
}

settings! {
    /// Orders and renews its certificates.
    ACME = "trireme.io/acme" on "Ingress, Gateway" is (Switch)
        see "network/gateways.md#certificates-by-acme";
    /// Runs a command after the pause of a backup.
    AFTER_BACKUP = "trireme.io/after-backup" on "Pod" is (Command)
        see "workloads/volume-backups.md#consistency-and-hooks";
    /// Lets the `auth-url` of these namespaces lead to these servers, also inside the cluster.
    ALLOW_AUTH_SERVERS = "trireme.io/allow-auth-servers" on "IngressClass" is (HostsOfNamespaces("`NAMESPACE/HOST:PORT`, with commas"))
        see "network/gateways.md#services-of-other-namespaces";
    /// Lets `auth-url` and ExternalName Services of these namespaces lead a proxy to it.
    ALLOW_EXTERNAL_NAME_FROM = "trireme.io/allow-external-name-from" on "Service" is (Namespaces)
        see "network/gateways.md#services-of-other-namespaces";
    /// Schedules backups of local volumes.
    BACKUP = "trireme.io/backup" on "claim, Namespace, StorageClass" is (SwitchOr("live"))
        see "workloads/volume-backups.md";
    /// Chooses where the commands of a backup run.
    BACKUP_HOOK_CONTAINER = "trireme.io/backup-hook-container" on "Pod" is (Text("the name of a container"))
        see "workloads/volume-backups.md#consistency-and-hooks";
    /// Limits each command of a backup.
    BACKUP_HOOK_TIMEOUT = "trireme.io/backup-hook-timeout" on "Pod" is (BackupLimit)
        see "workloads/volume-backups.md#consistency-and-hooks";
    /// Limits the pause of a backup.
    BACKUP_MAX_PAUSE = "trireme.io/backup-max-pause" on "Pod" is (BackupLimit)
        see "workloads/volume-backups.md#consistency-and-hooks";
    /// Runs a command before the pause of a backup.
    BEFORE_BACKUP = "trireme.io/before-backup" on "Pod" is (Command)
        see "workloads/volume-backups.md#consistency-and-hooks";
    /// Names the source of a copy that `restore-data` asks for.
    COPY_OF = "trireme.io/copy-of" on "PersistentVolume" is (Text("the name of a directory on the same node"))
        see "operate/get-data-back.md#kept-data-without-a-command";
    /// Sets the time zone of CronJobs without `timeZone`. Without it, that is UTC.
    CRON_TIME_ZONE = "trireme.io/cron-time-zone" on "the Namespace `kube-system`" is (Text("`Local`, or the name of a zone"))
        see "start/install.md#time-zone-of-cronjobs";
    /// Refuses the deletion of the object.
    DELETE_PROTECTION = "trireme.io/delete-protection" on "any object" is (Switch)
        see "workloads/undo.md#delete-protection";
    /// Fences the pods that must not run twice, unless they decline it.
    FENCE_BY_DEFAULT = "trireme.io/fence-by-default" on "the Namespace `kube-system`" is (Switch)
        see "operate/fencing.md#ask-for-fencing";
    /// Asks for fencing, or declines it.
    FENCING = "trireme.io/fencing" on "Pod, workload, Namespace" is (Switch)
        see "operate/fencing.md#ask-for-fencing";
    /// Decides whether the node keeps the data of a deleted local volume.
    KEEP_DATA = "trireme.io/keep-data" on "claim, PersistentVolume, StorageClass" is (InheritedSwitch)
        see "workloads/volumes.md#data-of-deleted-volumes";
    /// Moves a local volume when its node is drained.
    MOVE_ON_DRAIN = "trireme.io/move-on-drain" on "claim, Namespace, StorageClass" is (Switch)
        see "workloads/volumes.md#move-volumes-with-a-drain";
    /// Starts the replacement of a pod before its eviction.
    REPLACE_BEFORE_EVICTION = "trireme.io/replace-before-eviction" on "Deployment, Namespace" is (Switch)
        see "workloads/rollouts.md#drains-without-a-gap";
    /// Asks the node for kept data. The value then becomes `restored`, or the reason why there is none.
    RESTORE_DATA = "trireme.io/restore-data" on "PersistentVolume" is (OneOf(&["requested", "copy-requested", "restored"]))
        see "operate/get-data-back.md#kept-data-without-a-command";
    /// Restores the readable part of a damaged backup.
    RESTORE_PARTIAL = "trireme.io/restore-partial" on "a new claim" is (Switch)
        see "workloads/volume-backups.md#restore-or-move";
    /// Rolls the pods when one of their ConfigMaps or Secrets changes.
    ROLL_ON_CHANGE = "trireme.io/roll-on-change" on "Deployment, StatefulSet, DaemonSet" is (Switch)
        see "workloads/rollouts.md#roll-on-a-change-of-configuration";
    /// Sets the type of the proxy's Service.
    SERVICE_TYPE = "trireme.io/service-type" on "`spec.infrastructure` of a Gateway" is (OneOf(&["LoadBalancer", "NodePort", "ClusterIP"]))
        see "network/gateways.md#operating-a-proxy";
    /// Lets other namespaces use the hosts of the Ingress, or any host of the class.
    SHARE_HOSTS_WITH = "trireme.io/share-hosts-with" on "Ingress, IngressClass" is (HostsOfNamespaces("`NAMESPACE`, `NAMESPACE/HOST` or `*`, with commas"))
        see "network/gateways.md#namespaces";
    /// Shares the address of a load balancer with the Services that have the same text.
    SHARED_ADDRESS = "trireme.io/shared-address" on "Service" is (Text("any text"))
        see "network/network.md#load-balancers";
    /// Simulates the node and its pods.
    SIMULATED = "trireme.io/simulated" on "Node, in envtest" is (Switch)
        see "workloads/envtest.md#controllers-and-nodes";
    /// Says what the size of a local volume's claim means.
    VOLUME_SIZE = "trireme.io/volume-size" on "StorageClass" is (OneOf(&["advisory", "reserved", "enforced"]))
        see "workloads/volumes.md#sizes";
    /// `false` stops its containers without waiting until nodes and gateways have stopped sending to it.
    WAIT_FOR_PROXIES = "trireme.io/wait-for-proxies" on "Pod" is (Switch)
        see "workloads/rollouts.md";
}
