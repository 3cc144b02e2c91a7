//! Pod specs, for all kinds that contain one: defaults, validation, QoS class.

mod certificates;
mod container_list;
mod containers;
mod defaults;
mod environment;
mod label_keys;
mod mounts;
mod paths;
mod placement;
mod probes;
mod profiles;
mod qos;
mod references;
mod security;
mod spec;
mod volumes;
pub(crate) mod warnings;
mod windows;

pub use defaults::{
    default_pod, default_spec, default_template, mirror_service_account, volume_source_defaults,
};
pub use label_keys::merge_label_keys;
pub use placement::{EFFECTS, node_selector, toleration};
pub use profiles::{APP_ARMOR_OF_CONTAINER, app_armor_from_annotations, validate_agreement};
pub use qos::qos_class;
pub use spec::{validate_pod, validate_template, validate_template_value};
pub use volumes::{access_modes, validate_claim_spec};
pub use warnings::{VOLUMES as DEPRECATED_VOLUMES, of_template, of_workload, warnings};

/// Field of an affinity with the rules that a node must fulfill.
pub const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
/// Field of an affinity with the rules that a node should fulfill.
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// The object that contains a pod spec.
#[derive(Clone, Copy)]
struct Holder<'a> {
    /// Name of the pod; "" in a template.
    name: &'a str,
    /// Pod if true, pod template if false.
    is_pod: bool,
}
