//! The QoS class of a pod spec.

use crate::json::Value;
use crate::pods::resources::PodResources;

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(spec: &Value) -> &'static str {
    PodResources::from_spec(spec).qos_class().as_str()
}
