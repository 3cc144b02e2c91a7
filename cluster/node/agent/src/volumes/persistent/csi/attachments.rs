//! Changes of the volumes that are attached to the node. A pod that waits for one must not also wait for its back-off: the
//! attachment after a failover can take a minute.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{AttachedVolume, Node};
use tokio::sync::watch;

pub struct AttachmentChanges {
    node: watch::Receiver<Option<Arc<Node>>>,
    known: Vec<AttachedVolume>,
}

impl AttachmentChanges {
    pub fn new(node: watch::Receiver<Option<Arc<Node>>>) -> Self {
        let known = attached(&node.borrow()).to_vec();
        Self { node, known }
    }

    /// Returns when the list differs from that of the last return. Cancel-safe.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        let node = self.node.wait_for(|node| attached(node) != self.known).await?;
        self.known = attached(&node).to_vec();
        Ok(())
    }
}

pub fn attached(node: &Option<Arc<Node>>) -> &[AttachedVolume] {
    node.as_ref().and_then(|node| node.status.as_ref()?.volumes_attached.as_deref()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_change_of_the_list_counts_and_none_is_missed() {
        let (sender, node) = watch::channel(None);
        let mut changes = AttachmentChanges::new(node);
        let list = json!([{"name": "a", "devicePath": ""}]);
        for (status, expected) in [
            (json!({"phase": "a"}), false),
            (json!({"volumesAttached": list}), true),
            (json!({"volumesAttached": list, "phase": "b"}), false),
        ] {
            sender.send_replace(Some(Arc::new(serde_json::from_value(json!({"status": status})).unwrap())));
            assert_eq!(changes.changed().now_or_never().is_some(), expected, "{status}");
        }
    }
}
