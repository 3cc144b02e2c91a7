//! The built-in kinds: one file per kind or small family. A new kind needs a file and a line in [`TABLE`].

pub mod api_objects;
mod builtin;
mod checks;
mod component_status;
mod config_map;
mod event;
mod identity;
mod lease;
mod namespace;
mod network;
mod node;
mod pod_spec;
mod resources;
mod scheduling;
mod storage;
mod volume_source;
mod warn;
mod workloads;

pub(crate) use api_objects::custom_resource::{custom_resources, has_same_resources};
pub use network::service::validate_service_addresses;
pub use pod_spec::qos_class;
pub use workloads::cron_job::{CronSchedule, CronTimes, time_zones};
pub use workloads::pod_template::default_pod_template;

use builtin::Builtin;

/// Definitions of all built-in resources.
pub(crate) const TABLE: &[&Builtin] = &[
    &workloads::pod::BINDING,
    &component_status::COMPONENT_STATUS,
    &config_map::CONFIG_MAP,
    &network::endpoints::ENDPOINTS,
    &event::EVENT,
    &scheduling::limits::LIMIT_RANGE,
    &namespace::NAMESPACE,
    &node::NODE,
    &storage::volume_claim::PERSISTENT_VOLUME_CLAIM,
    &storage::volume_claim::PERSISTENT_VOLUME,
    &workloads::pod::POD,
    &workloads::pod_template::POD_TEMPLATE,
    &workloads::replication::REPLICATION_CONTROLLER,
    &scheduling::limits::RESOURCE_QUOTA,
    &identity::secret::SECRET,
    &identity::service_account::SERVICE_ACCOUNT,
    &network::service::SERVICE,
    &api_objects::admission_policy::MUTATING_ADMISSION_POLICY,
    &api_objects::admission_policy::MUTATING_ADMISSION_POLICY_BINDING,
    &api_objects::webhook::MUTATING_WEBHOOK_CONFIGURATION,
    &api_objects::admission_policy::VALIDATING_ADMISSION_POLICY,
    &api_objects::admission_policy::VALIDATING_ADMISSION_POLICY_BINDING,
    &api_objects::webhook::VALIDATING_WEBHOOK_CONFIGURATION,
    &api_objects::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION,
    &api_objects::api_service::API_SERVICE,
    &workloads::controller_revision::CONTROLLER_REVISION,
    &workloads::daemon_set::DAEMON_SET,
    &workloads::deployment::DEPLOYMENT,
    &workloads::replication::REPLICA_SET,
    &workloads::stateful_set::STATEFUL_SET,
    &identity::review::SELF_SUBJECT_REVIEW,
    &identity::review::TOKEN_REVIEW,
    &identity::review::LOCAL_SUBJECT_ACCESS_REVIEW,
    &identity::review::SELF_SUBJECT_ACCESS_REVIEW,
    &identity::review::SELF_SUBJECT_RULES_REVIEW,
    &identity::review::SUBJECT_ACCESS_REVIEW,
    &workloads::autoscaler::HORIZONTAL_POD_AUTOSCALER_V1,
    &workloads::autoscaler::HORIZONTAL_POD_AUTOSCALER_V2,
    &workloads::cron_job::CRON_JOB,
    &workloads::job::JOB,
    &identity::certificate_request::CERTIFICATE_SIGNING_REQUEST,
    &identity::trust_bundle::CLUSTER_TRUST_BUNDLE,
    &identity::pod_certificate_request::POD_CERTIFICATE_REQUEST,
    &lease::LEASE,
    &network::endpoint_slice::ENDPOINT_SLICE,
    &event::EVENTS_K8S_EVENT,
    &api_objects::flow_control::FLOW_SCHEMA,
    &api_objects::flow_control::PRIORITY_LEVEL_CONFIGURATION,
    &network::ingress::INGRESS_CLASS,
    &network::ingress::INGRESS,
    &network::ip_address::IP_ADDRESS,
    &network::network_policy::NETWORK_POLICY,
    &network::ip_address::SERVICE_CIDR,
    &scheduling::runtime_class::RUNTIME_CLASS,
    &workloads::disruption_budget::POD_DISRUPTION_BUDGET,
    &identity::rbac::CLUSTER_ROLE_BINDING,
    &identity::rbac::CLUSTER_ROLE,
    &identity::rbac::ROLE_BINDING,
    &identity::rbac::ROLE,
    &scheduling::device::DEVICE_CLASS,
    &scheduling::device::DEVICE_TAINT_RULE,
    &scheduling::device::RESOURCE_CLAIM,
    &scheduling::device::RESOURCE_CLAIM_TEMPLATE,
    &scheduling::device::RESOURCE_SLICE,
    &scheduling::priority_class::PRIORITY_CLASS,
    &scheduling::pod_group::POD_GROUP,
    &scheduling::pod_group::WORKLOAD,
    &storage::csi::CSI_DRIVER,
    &storage::csi::CSI_NODE,
    &storage::csi::CSI_STORAGE_CAPACITY,
    &storage::storage_class::STORAGE_CLASS,
    &storage::volume_attachment::VOLUME_ATTACHMENT,
    &storage::storage_class::VOLUME_ATTRIBUTES_CLASS,
    &api_objects::storage_version_migration::STORAGE_VERSION_MIGRATION,
];
