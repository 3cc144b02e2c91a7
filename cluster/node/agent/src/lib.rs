//! Node agent, the counterpart of the kubelet: registers the node, runs the pods bound to it and reports their status.
//!
//! Owns the status and the Lease of the Node object, the status of the pods bound to the node, the directory of each
//! pod (`DATA_DIR/pods/UID`: volumes, hosts file), the log directories, and the HTTPS server on port 10250.
//!
//! Invariants
//! - Each pod uid has one worker; only it changes the pod's sandbox, containers and directory. A pure function,
//!   `pod::state_machine::step`, decides its next actions.
//! - Only cgroups, trials and stalls are polled: container exits, watches, probes and the state machine's timers wake a worker.
//! - No container starts without its volumes: their mounts are checked before each start.
//! - Containers outlive the agent: after a restart it adopts them and never restarts them for its own sake.
//! - A pod's status is written only when it changed, and only the fields that the agent owns.
//! - Only a fenced pod is stopped for lack of contact, and only if neither the servers nor its witnesses respond.
//!
//! The modules form layers: each imports only modules further down in this table.
//!
//! | module | content |
//! |---|---|
//! | `run` | builds and runs the parts of the agent, also beside a kubelet; stops the pods of a node without an agent |
//! | `server` | HTTPS server: logs, exec, attach, port-forward, metrics; the read-only CRI socket |
//! | `manager` | pods of this node, one worker for each; cleanup after deleted pods |
//! | `pod_worker` | executes what the state machine of a pod decides: sandboxes, containers, probes |
//! | `config`, [`extension`] | configuration and errors; the handles that additions get |
//! | `node` | the Node object, its heartbeats, trials and stalls, graceful node shutdown |
//! | [`fencer`] | promises, deadlines and declarations of fenced pods |
//! | `resources` | admission of new pods, in-place resizes, cgroups, node-pressure eviction |
//! | `images`, `logs` | images; container logs |
//! | `static_pods`, `status_writer` | static pods and mirror pods; writes of pod statuses |
//! | `containers` | configuration, hooks, probes and disk usage of containers |
//! | `volumes`, `devices` | volumes; device plugins, DRA drivers, pod resources API |
//! | [`contact`] | connectivity to the API servers, credentials, and copies on disk for a start without a server |
//! | `pod_settings` | environment variables, name resolution, security settings, runtime handlers |
//! | `common` | events, metrics, locks, registration of plugins |
//! | [`pod`] | pod lifecycle: state machine, status, QoS (pure) |

mod common;
mod config;
pub mod contact;
mod containers;
mod devices;
pub mod extension;
pub mod fencer;
mod images;
mod logs;
mod manager;
mod node;
pub mod pod;
mod pod_settings;
mod pod_worker;
mod resources;
pub mod run;
pub mod server;
mod static_pods;
mod status_writer;
mod volumes;

#[cfg(test)]
test_support::sandbox!(
    "volumes::path::tests::another_device" => "create a device";
    rootless: [
        "volumes::empty_dir::tests::memory_volumes_are_sticky",
        "volumes::layout::tests::secrets_are_not_swapped",
        "volumes::ownership::tests::programs_keep_setuid",
        "volumes::ownership::tests::storage_that_refuses",
        "volumes::path::tests::mount_points_need_a_mount",
    ]
);

pub use common::blocking::may_wait_for_disk;
pub use common::clock_steps::ClockSteps;
pub use common::events::EventRecorder;
pub use config::{AgentConfig, AgentError, ResolvConf, Timings};
pub use contact::credentials::ServingIdentity;
pub use contact::neighbours::Neighbours;
pub use contact::servers::{
    adapt_to_cluster_size, follow as follow_servers, follow_cluster_size, sort_servers,
};
pub use contact::tunnels::{SERVER_NAME, Tunnels};
pub use file_tree::{Treatment, copy_selected};
pub use images::{
    ImageSettings, PodImages, PodsUnknown, ProviderError, Verification, check_provider_config,
    gc::Policy as ImageGcPolicy,
};
pub use logs::{LogError, Options as LogOptions, stream as stream_log};
pub use node::trial::{TrialConfig, try_container, try_network};
pub use node::{
    CloudProvider, Heartbeat, HeartbeatError, NameClaim, NameConflict, ShutdownGrace, Systemd, WriteSchedule,
};
pub use pod::container_id::IdPrefix;
pub use pod_settings::rootless::LIMITS_ADVICE;
pub use pod_settings::security::{SecurityConfig, check_allowed_sysctls};
pub use resources::pressure::{Eviction, EvictionOptions, Signal, Threshold};
pub use run::directories::cleanup;
pub use run::network_only::{CNI_PLUGIN, CniRequest, NetworkOnly, answers_cni, remove_cni_files};
pub use run::run;
pub use run::stop_pods::stop_pods;
pub use server::cri::{CRI_SOCKET_DIR, remove_cri_socket};
pub use server::handlers;
pub use volumes::persistent::iscsi::IscsiHost;
pub use volumes::{HostPathMap, HostPathMapError, MappedPath, PathOwner};
pub use volumes::{Layout, VOLUME_RETENTION};
