//! Enforces ReadWriteOncePod for pods that have bypassed the scheduler.
//!
//! Invariant: no pod starts with such a claim while another pod of the node has its marker. The marker is among the pod's volumes,
//! so it outlives the agent, and is removed after they are unmounted.

use std::{fs, io};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use super::claims::{ClaimError, ClaimedVolume};
use crate::common::blocking;
use crate::pod::spec;
use crate::volumes::layout::Layout;
use crate::volumes::mounted;
use crate::volumes::ownership::has_run;

static MARKERS: Mutex<()> = Mutex::new(());

/// Reserves the pod's volume `name`, if a container uses it and its claim is restricted to one pod.
pub(crate) async fn reserve(
    layout: &Layout,
    pod: &Pod,
    name: &str,
    claimed: Option<&ClaimedVolume>,
) -> Result<(), ClaimError> {
    let claim = claimed.and_then(|claimed| claimed.single_pod_claim.clone());
    let Some(claim) = claim.filter(|_| mounted::by_pod(pod).contains(name)) else { return Ok(()) };
    let layout = layout.clone();
    let uid = spec::uid(pod).to_owned();
    let is_running = has_run(pod);
    let marked = blocking::run_apart(move || mark(&layout, &uid, &claim, is_running)).await.flatten();
    if marked.map_err(ClaimError::NotReserved)? { Ok(()) } else { Err(ClaimError::InUse) }
}

/// Returns whether the pod has the claim. A running pod keeps it, because release 0.3 may have started two. Blocking.
fn mark(layout: &Layout, uid: &str, claim: &str, is_running: bool) -> io::Result<bool> {
    let marker = |uid: &str| layout.pod(uid).join(format!("volumes/.single-pod-{claim}"));
    let _guard = MARKERS.lock();
    if !is_running && !marker(uid).exists() && layout.known_pods()?.iter().any(|other| marker(other).exists())
    {
        return Ok(false);
    }
    fs::create_dir_all(marker(uid)).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_pod_waits_until_the_volumes_of_the_first_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        layout.prepare_local_volumes().unwrap();
        let starts = |uid: &str, claim: &str| mark(&layout, uid, claim, false).unwrap();
        assert!(starts("first", "a"));
        assert!(!starts("second", "a"));
        assert!(starts("first", "a") && starts("second", "b"));
        layout.remove_volumes("first").unwrap();
        assert!(starts("second", "a"));
        assert!(mark(&layout, "running", "a", true).unwrap());
    }
}
