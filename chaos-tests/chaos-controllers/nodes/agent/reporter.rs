//! Model of the agent's writes to its Node.

use std::sync::Arc;

use api::json::{Value, get, json, set};
use api::meta;
use fake_api::{Author, condition};
use k8s_openapi::api::core::v1::Node;

use crate::nodes::world::{World, node_ip, node_name};

pub struct NodeReporter {
    pub node: usize,
    /// The Node as last read or written; `None` until it is registered.
    pub object: Option<Arc<Node>>,
}

impl NodeReporter {
    /// Takes this node's object from a list.
    pub fn observe(&mut self, nodes: &[Arc<Node>]) {
        if self.object.is_some() {
            let name = Some(node_name(self.node));
            self.object = nodes.iter().find(|node| node.metadata.name == name).cloned();
        }
    }

    /// Registers the node, and later corrects its condition.
    pub fn report(&mut self, world: &World) {
        let store = &world.store;
        let known = self.object.clone();
        let is_unready = |node: &Node| {
            let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
        };
        let must_post = known.as_deref().is_none_or(is_unready);
        if !must_post || world.is_deregistered(self.node) {
            return;
        }
        let target = store.target("nodes", "", &node_name(self.node));
        if known.is_none() && store.read(&target).is_err() {
            let node =
                json!({"metadata": {"name": target.name, "labels": {"name": target.name}}}).to_string();
            store.create(Author::Model, &target, node.as_bytes()).expect("a valid Node");
        }
        let written = store.edit(Author::Model, &target, &mut |node| {
            let status = self.status(node);
            set(node, "status", status);
        });
        self.object = written.map(|node| node.typed()).or(known);
    }

    fn status(&self, node: &Value) -> Value {
        let now = Value::from(meta::time(jiff::Timestamp::now()));
        let since = match condition(node, "Ready") {
            "True" => &get(node, "status.conditions")[0]["lastTransitionTime"],
            _ => &now,
        };
        json!({
            "addresses": [{"type": "InternalIP", "address": node_ip(self.node)}],
            "nodeInfo": {"containerRuntimeVersion": "trireme://0"},
            "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": now, "lastTransitionTime": since}],
        })
    }
}
