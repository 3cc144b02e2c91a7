//! The pods that their nodes have declared as fenced.

use anyhow::{Result, ensure};
use faults::Api;
use faults::api::{items, text};
use serde_json::Value;

use crate::workload::PODS;

/// Seconds in which a node declares or withdraws, on a busy machine.
pub const TIMEOUT: f64 = 60.0;

pub fn is_declared(pod: &Value) -> bool {
    items(pod, "/status/conditions")
        .iter()
        .any(|found| found["type"] == "trireme.io/Fenced" && found["status"] == "True")
}

/// Checks that exactly the pods of the applications are declared for which `is_fenced` holds.
pub fn check(api: &Api, is_fenced: impl Fn(&str) -> bool) -> Result<()> {
    for pod in api.list(&format!("{PODS}?fieldSelector=status.phase%3DRunning"))? {
        let expected = is_fenced(text(&pod, "/metadata/labels/app"));
        ensure!(
            is_declared(&pod) == expected,
            "{} should be {}: {}",
            text(&pod, "/metadata/name"),
            if expected { "fenced" } else { "unfenced" },
            pod["status"]["conditions"]
        );
    }
    Ok(())
}
