//! Model of the agent's writes to its Node.

use std::sync::Arc;

use agent::contact::ContactRecord;
use agent::contact::neighbours::MONITOR_GRACE;
use api::json::{Value, json};
use api::meta;
use api::value::{ensure, get, set};
use fake_api::{Author, Store, condition};
use k8s_openapi::api::core::v1::Node;
use rules::fencing::{FENCES, fences};
use tokio::sync::watch;

use crate::nodes::world::{node_ip, node_name};

pub struct NodeReporter {
    pub node: usize,
    pub record: Arc<ContactRecord>,
    /// The Node as last read or written; `None` until it is registered.
    pub object: watch::Sender<Option<Arc<Node>>>,
}

impl NodeReporter {
    /// Takes this node's object from a list.
    pub fn observe(&self, nodes: &[Arc<Node>]) {
        let name = Some(node_name(self.node));
        let own = nodes.iter().find(|node| node.metadata.name == name);
        if let Some(own) = own.filter(|_| self.object.borrow().is_some()) {
            self.object.send_replace(Some(own.clone()));
        }
    }

    /// Registers the node. Later corrects its condition, and declares again that it fences.
    pub fn report(&self, store: &Store) {
        let known = self.object.borrow().clone();
        let is_unready = |node: &Node| {
            let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
        };
        let must_post = known.as_deref().is_none_or(is_unready);
        let must_declare =
            known.as_deref().is_none_or(|node| !fences(node) && self.record.silence() < MONITOR_GRACE);
        if !must_post && !must_declare {
            return;
        }
        let target = store.target("nodes", "", &node_name(self.node));
        if known.is_none() && store.read(&target).is_err() {
            let node = json!({"metadata": {"name": target.name}}).to_string();
            store.create(Author::Model, &target, node.as_bytes()).expect("a valid Node");
        }
        let written = store.edit(Author::Model, &target, &mut |node| {
            if must_declare {
                ensure(node, "metadata.annotations").insert(FENCES.to_owned(), "true".into());
            }
            if must_post {
                let status = self.status(node);
                set(node, "status", status);
            }
        });
        self.object.send_replace(written.map(|node| node.typed()).or(known));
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
