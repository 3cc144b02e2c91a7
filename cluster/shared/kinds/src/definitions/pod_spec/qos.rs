//! The QoS class of a pod spec.

use api::json::Value;
use api::pods::resources::PodResources;

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(spec: &Value) -> &'static str {
    PodResources::from_spec(spec).qos_class().as_str()
}
