//! Events about the node and its pods.

use client::{EventType, Recorder};
use k8s_openapi::api::core::v1::{Container, ObjectReference, Pod};

use crate::pod::spec;

/// Records events about this node and its pods. Clones share it.
#[derive(Clone)]
pub struct EventRecorder {
    recorder: Recorder,
    node_name: String,
}

impl EventRecorder {
    pub fn new(recorder: Recorder, node_name: &str) -> EventRecorder {
        EventRecorder { recorder, node_name: node_name.to_owned() }
    }

    /// Records an event about a pod, or one of its containers.
    pub fn pod(
        &self,
        pod: &Pod,
        container: Option<&Container>,
        warning: bool,
        reason: &str,
        message: String,
    ) {
        self.recorder.event(&pod_reference(pod, container), event_type(warning), reason, message);
    }

    /// Records an event about any object.
    pub fn object(&self, object: &ObjectReference, kind: EventType, reason: &str, message: String) {
        self.recorder.event(object, kind, reason, message);
    }

    /// Records an event about the node itself.
    pub fn node(&self, warning: bool, reason: &str, message: String) {
        // Clients select a node's events by its name in place of the uid.
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(self.node_name.clone()),
            uid: Some(self.node_name.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(&node, event_type(warning), reason, message);
    }
}

fn event_type(warning: bool) -> EventType {
    if warning { EventType::Warning } else { EventType::Normal }
}

/// Object reference of a pod, or of one of its containers.
pub fn pod_reference(pod: &Pod, container: Option<&Container>) -> ObjectReference {
    let field_path = container.map(|c| {
        let s = spec::spec(pod);
        let has = |list: Option<&Vec<Container>>| list.is_some_and(|l| l.iter().any(|o| o.name == c.name));
        let list = if has(Some(&s.containers)) {
            "containers"
        } else if has(s.init_containers.as_ref()) {
            "initContainers"
        } else {
            "ephemeralContainers"
        };
        format!("spec.{list}{{{}}}", c.name)
    });
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path,
    }
}
