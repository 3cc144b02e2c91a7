//! Rolls for changes of configuration, as the annotations of workloads and pods record them.

use api::annotations::ROLLED_FOR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Prefix of the value that replaces the digest of a ConfigMap or Secret while its change waits for a roll. It differs from every
/// digest, so release 0.3 rolls for it, too.
pub const WAITING: &str = "waiting-";

/// Returns the stamp of the roll that a pod or pod template belongs to.
pub fn stamp(meta: &ObjectMeta) -> Option<&str> {
    meta.annotations.as_ref()?.get(ROLLED_FOR).map(String::as_str)
}
