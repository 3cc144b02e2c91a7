//! Pods with the tracking finalizer of a Job that no longer exists.

use crate::common::{
    objects::{controller_of, uid},
    pods::{is_tracked, job_of},
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use std::sync::Arc;

/// Returns those of `pods` that no Job will count: their Job `name` was deleted, or replaced by `current`, or is being deleted
/// and has orphaned them.
pub(super) fn orphans<'a>(name: &str, current: Option<&Job>, pods: &'a [Arc<Pod>]) -> Vec<&'a Arc<Pod>> {
    let is_orphan = |pod: &Pod| {
        let is_owned = controller_of(&pod.metadata).is_some();
        let current = current.filter(|job| is_owned || job.metadata.deletion_timestamp.is_none());
        let current = current.map(|job| uid(&job.metadata));
        is_tracked(pod) && job_of(pod).is_some_and(|(job, uid)| job == name && current != Some(uid))
    };
    pods.iter().filter(|pod| is_orphan(pod)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        common::pods::{JOB_NAME_LABEL, JOB_UID_LABEL, TRACKING_FINALIZER},
        testing::{object, pod},
    };
    use serde_json::{Value, json};

    #[test]
    fn a_replaced_job_leaves_orphans() {
        let owned = |kind: &str, uid: &str| json!({ "owner": uid, "kind": kind });
        let labelled =
            |name: &str, uid: &str| json!({ "labels": { JOB_NAME_LABEL: name, JOB_UID_LABEL: uid } });
        // The pod; whether it is an orphan beside a Job `web` with the uid `new`, and without any.
        let cases: [(Value, bool, bool); 6] = [
            (owned("Job", "new"), false, true),
            (owned("Job", "old"), true, true),
            (owned("ReplicaSet", "old"), false, false),
            (labelled("web", "new"), false, true),
            (labelled("web", "old"), true, true),
            (labelled("other", "old"), false, false),
        ];
        let job: Job = object(json!({ "metadata": { "name": "web", "uid": "new" } }));
        for (has, beside, alone) in cases {
            let mut held = (*pod("a", has.clone())).clone();
            held.metadata.finalizers = Some(vec![TRACKING_FINALIZER.to_owned()]);
            let mut free = held.clone();
            free.metadata.finalizers = None;
            let pods = [Arc::new(held), Arc::new(free)];
            assert_eq!(orphans("web", Some(&job), &pods).len(), usize::from(beside), "{has}");
            assert_eq!(orphans("web", None, &pods).len(), usize::from(alone), "{has}");
        }
    }
}
