//! Expansion of volumes on the node, after the storage has grown. Pure.
//!
//! The driver's controller expands the storage and marks the claim (`status.allocatedResourceStatuses`) as pending on
//! the node. The node reports its result there, like the kubelet.

use grpc::{Code, RpcError};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimStatus};
use rules::volumes::storage;
use serde_json::{Value, json};

/// Annotation of a claim: the node has nothing to do.
const NOT_ON_NODES: &str = "volume.kubernetes.io/node-expansion-not-required";
const CONDITIONS: [&str; 4] =
    ["FileSystemResizePending", "Resizing", "ControllerResizeError", "NodeResizeError"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// The volume has this size in bytes, and nothing needs to be done on this node.
    RecordSize(i64),
    /// The node has to expand the volume to `bytes`.
    Expand {
        bytes: i64,
        size: String,
        report: StatusReport,
    },
}

/// Parts of the expansion that this node reports in the claim's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusReport {
    /// Start and end of the expansion.
    All,
    /// Only the end: the controller that expanded the storage does not support progress in `allocatedResourceStatuses`.
    End,
    /// Nothing: another node has reported it.
    Nothing,
}

/// Next step for the volume of `claim`, which now has `size`. `known`: the size in bytes when this node last checked.
pub fn plan(claim: &PersistentVolumeClaim, size: &str, known: i64) -> Step {
    let none = PersistentVolumeClaimStatus::default();
    let status = claim.status.as_ref().unwrap_or(&none);
    let bytes = |size: &str| api::formats::quantity::Quantity::parse(size).map_or(0, |q| q.value());
    let phase = status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage"));
    let allocated = status.allocated_resources.as_ref().and_then(|all| all.get("storage"));
    let expand = |size: &str, report| Step::Expand { bytes: bytes(size), size: size.to_owned(), report };
    if storage(status.capacity.as_ref()) < bytes(size) {
        return match (phase.map(String::as_str), allocated) {
            (None, None) => expand(size, StatusReport::End),
            (Some("NodeResizePending" | "NodeResizeInProgress"), to) => {
                expand(to.map_or(size, |to| &to.0), StatusReport::All)
            }
            _ => Step::Nothing,
        };
    }
    if known >= bytes(size) {
        return Step::Nothing;
    }
    let modes = claim.spec.as_ref().and_then(|s| s.access_modes.as_deref()).unwrap_or_default();
    let everywhere = modes.iter().any(|mode| mode == "ReadWriteMany")
        && !claim.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(NOT_ON_NODES));
    if everywhere && known > 0 { expand(size, StatusReport::Nothing) } else { Step::RecordSize(bytes(size)) }
}

/// Status patch for a claim whose expansion on the node has started.
pub fn started(claim: &PersistentVolumeClaim) -> Value {
    json!({ "metadata": { "resourceVersion": claim.metadata.resource_version },
        "status": { "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" } } })
}

/// Status patch for a claim whose full `size` is usable.
pub fn done(claim: &PersistentVolumeClaim, size: &str) -> Value {
    let conditions = claim.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let rest: Vec<_> = conditions.filter(|c| !CONDITIONS.contains(&c.type_.as_str())).collect();
    json!({ "metadata": { "resourceVersion": claim.metadata.resource_version }, "status": {
        "capacity": { "storage": size }, "allocatedResourceStatuses": { "storage": null }, "conditions": rest } })
}

/// Status patch after the driver refused the expansion; `None` if it may still be working on it.
pub fn failed(claim: &PersistentVolumeClaim, error: &RpcError, now: Timestamp) -> Option<Value> {
    use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
    if matches!(error.code, Cancelled | DeadlineExceeded | ResourceExhausted | Aborted | Unavailable) {
        return None;
    }
    let all = claim.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let mut conditions: Vec<Value> = all.filter(|c| c.type_ != "NodeResizeError").map(|c| json!(c)).collect();
    conditions.push(json!({ "type": "NodeResizeError", "status": "True", "message":
        format!("failed to expand pvc with {error}"), "lastTransitionTime": now.strftime("%FT%TZ").to_string() }));
    let mut status = json!({ "conditions": conditions });
    if matches!(error.code, Code::InvalidArgument | Code::NotFound | Code::OutOfRange) {
        status["allocatedResourceStatuses"] = json!({ "storage": "NodeResizeInfeasible" });
    }
    Some(json!({ "status": status }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GI: i64 = 1 << 30;

    fn claim(mode: &str, status: Value) -> PersistentVolumeClaim {
        serde_json::from_value(json!({ "metadata": { "resourceVersion": "7" }, "status": status,
            "spec": { "accessModes": [mode] } }))
        .unwrap()
    }

    #[test]
    fn node_expansion_follows_controller_expansion() {
        let status = |has: &str, phase: &str| {
            let mut status = json!({ "capacity": { "storage": has } });
            if !phase.is_empty() {
                status["allocatedResources"] = json!({ "storage": "3Gi" });
                status["allocatedResourceStatuses"] = json!({ "storage": phase });
            }
            status
        };
        let expand = |size: &str, gi: i64, report| Step::Expand { bytes: gi * GI, size: size.into(), report };
        for (mode, has, phase, known, expected) in [
            ("ReadWriteOnce", "1Gi", "ControllerResizeInProgress", GI, Step::Nothing),
            ("ReadWriteOnce", "1Gi", "NodeResizeInfeasible", GI, Step::Nothing),
            ("ReadWriteOnce", "1Gi", "NodeResizePending", GI, expand("3Gi", 3, StatusReport::All)),
            ("ReadWriteOnce", "1Gi", "NodeResizeInProgress", 0, expand("3Gi", 3, StatusReport::All)),
            ("ReadWriteOnce", "1Gi", "", GI, expand("2Gi", 2, StatusReport::End)),
            ("ReadWriteOnce", "2Gi", "", 2 * GI, Step::Nothing),
            ("ReadWriteOnce", "2Gi", "", GI, Step::RecordSize(2 * GI)),
            ("ReadWriteMany", "2Gi", "", GI, expand("2Gi", 2, StatusReport::Nothing)),
            ("ReadWriteMany", "2Gi", "", 0, Step::RecordSize(2 * GI)),
        ] {
            assert_eq!(
                plan(&claim(mode, status(has, phase)), "2Gi", known),
                expected,
                "{mode} {has} {phase}"
            );
        }
    }

    #[test]
    fn expansion_results_are_written_to_the_claim() {
        let conditions = json!([{ "type": "FileSystemResizePending", "status": "True" },
            { "type": "ModifyingVolume", "status": "True" }]);
        let claim = claim("ReadWriteOnce", json!({ "conditions": conditions }));
        let after = done(&claim, "3Gi");
        assert_eq!(after["status"]["conditions"], json!([{ "type": "ModifyingVolume", "status": "True" }]));
        assert_eq!(
            (&after["status"]["capacity"]["storage"], &after["metadata"]["resourceVersion"]),
            (&json!("3Gi"), &json!("7"))
        );
        let refused = |code| RpcError { code, message: "no".into() };
        assert_eq!(
            failed(&claim, &refused(Code::Unavailable), Timestamp::UNIX_EPOCH),
            None,
            "it may be done in the end"
        );
        for (code, phase) in
            [(Code::Internal, Value::Null), (Code::OutOfRange, json!("NodeResizeInfeasible"))]
        {
            let patch = failed(&claim, &refused(code), Timestamp::UNIX_EPOCH).unwrap();
            assert_eq!(patch["status"]["allocatedResourceStatuses"]["storage"], phase);
            assert_eq!(patch["status"]["conditions"][2]["type"], "NodeResizeError");
        }
    }
}
