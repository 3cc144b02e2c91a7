//! Counters, columns and indexes follow every change: after random changes, each decision equals that in a state which was
//! built from the same objects at once.

use crate::{
    decision::Decision,
    state::{ClusterState, nodes::tie_breaker, pod_info::PodInfo, selector::Labels},
    testing::{node, object, plan, pod, put_storage},
};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

struct Random(u64, u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.1 += 1;
        (tie_breaker(self.0, self.1) >> 32) as usize % limit
    }

    fn name(&mut self, prefix: &str, count: usize) -> String {
        format!("{prefix}{}", self.below(count))
    }

    fn node(&mut self, name: &str) -> Arc<Node> {
        let labels = if self.below(5) == 0 { json!({}) } else { json!({ "zone": self.name("z", 3) }) };
        let effect = ["NoSchedule", "PreferNoSchedule"].get(self.below(8));
        let taints: Vec<_> = effect.iter().map(|effect| json!({ "key": "k", "effect": effect })).collect();
        node(name, json!({ "labels": labels, "taints": taints, "cpu": (2 + self.below(4)).to_string() }))
    }

    fn pod(&mut self, name: &str) -> Arc<PodInfo> {
        let key = ["zone", "kubernetes.io/hostname"][self.below(2)];
        let mut term =
            json!({ "topologyKey": key, "labelSelector": { "matchLabels": { "app": self.name("a", 3) } } });
        let spread = |action: &str| json!([{ "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": action, "labelSelector": term["labelSelector"] }]);
        let hard = spread("DoNotSchedule");
        let soft = spread("ScheduleAnyway");
        if self.below(3) == 0 {
            term["namespaceSelector"] = json!({ "matchLabels": { "team": "t0" } });
        }
        let kind = ["podAffinity", "podAntiAffinity"][self.below(2)];
        let weighted = json!([{ "weight": 50, "podAffinityTerm": term }]);
        let spec = match self.below(8) {
            0 | 1 => {
                json!({ "affinity": { kind: { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
            }
            2 => {
                json!({ "affinity": { kind: { "preferredDuringSchedulingIgnoredDuringExecution": weighted } } })
            }
            3 => json!({ "topologySpreadConstraints": hard }),
            4 => json!({ "topologySpreadConstraints": soft }),
            5 => json!({ "nodeSelector": { "zone": self.name("z", 3) } }),
            _ => {
                json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": self.name("v", 4) } }] })
            }
        };
        let mut has = json!({ "spec": spec, "labels": { "app": self.name("a", 3) }, "cpu": self.name("", 3), "priority": self.below(3) });
        if self.below(8) == 0 {
            has["terminating"] = json!(true);
        }
        pod(name, has)
    }
}

#[derive(Default)]
struct Objects {
    nodes: BTreeMap<String, Arc<Node>>,
    pods: BTreeMap<String, (String, Arc<PodInfo>)>,
    namespace: Labels,
    /// By node.
    volume_limits: BTreeMap<String, usize>,
    /// By kind and name.
    storage: BTreeMap<(&'static str, String), Value>,
}

fn set_volume_limit(cluster: &mut ClusterState, node: &str, limit: usize) {
    let drivers = json!([{ "name": "d", "nodeID": node, "allocatable": { "count": limit } }]);
    cluster.storage.set_csi_node(
        node,
        Some(object(json!({ "spec": { "drivers": drivers } }))),
        &mut cluster.nodes,
    );
}

impl Objects {
    fn change(&mut self, cluster: &mut ClusterState, random: &mut Random) {
        let node = random.name("n", 6);
        let pod = random.name("p", 15);
        let volume = random.name("v", 4);
        match random.below(12) {
            0 | 1 => {
                _ = cluster
                    .put_node(self.nodes.entry(node.clone()).insert_entry(random.node(&node)).get().clone())
            }
            2 => _ = (self.nodes.remove(&node), cluster.remove_node(&node)),
            3 | 4 => _ = (self.pods.remove(&pod), cluster.remove_pod(&format!("{pod}-uid"))),
            5 => {
                self.namespace.insert("team".to_owned(), random.name("t", 2));
                cluster.set_namespace("ns", Some(&self.namespace));
            }
            6 => set_volume_limit(
                cluster,
                &node,
                *self.volume_limits.entry(node.clone()).insert_entry(random.below(3)).get(),
            ),
            7 => {
                let metadata =
                    json!({ "name": volume, "annotations": { rules::volumes::BIND_COMPLETED: "yes" } });
                let (kind, spec) = match random.below(2) {
                    0 => ("claim", json!({ "volumeName": volume })),
                    _ => {
                        let csi = json!({ "driver": "d", "volumeHandle": random.name("h", 4) });
                        ("volume", json!({ "csi": csi, "claimRef": { "namespace": "ns", "name": volume } }))
                    }
                };
                let value = json!({ "metadata": metadata, "spec": spec });
                put_storage(cluster, kind, value.clone());
                self.storage.insert((kind, volume), value);
            }
            _ => {
                let new = random.pod(&pod);
                cluster.put_pod(&node, new.clone());
                self.pods.insert(pod, (node, new));
            }
        }
    }

    fn build(&self) -> ClusterState {
        let mut cluster = ClusterState::default();
        cluster.set_namespace("ns", Some(&self.namespace));
        self.storage.iter().for_each(|((kind, _), value)| put_storage(&mut cluster, kind, value.clone()));
        self.volume_limits.iter().for_each(|(node, limit)| set_volume_limit(&mut cluster, node, *limit));
        self.nodes.values().for_each(|node| _ = cluster.put_node(node.clone()));
        self.pods.values().for_each(|(node, pod)| _ = cluster.put_pod(node, pod.clone()));
        cluster
    }
}

#[test]
fn decisions_do_not_depend_on_the_history_of_the_state() {
    let mut kinds = BTreeMap::<&str, usize>::new();
    for seed in 0..20 {
        let mut random = Random(seed, 0);
        let mut objects = Objects::default();
        let mut cluster = ClusterState::default();
        for step in 0..200 {
            objects.change(&mut cluster, &mut random);
            let pod = random.pod("new");
            // The advice lists nodes in the order of their IDs.
            let summary = |cluster: &ClusterState| match plan(cluster, &pod) {
                Decision::Unschedulable(failure) => ("unschedulable", failure.message),
                Decision::Preempt { node, victims, .. } => {
                    ("preempt", victims.iter().fold(node, |text, own| text + own.uid()))
                }
                other => ("bind", format!("{other:?}")),
            };
            let (kind, decision) = summary(&cluster);
            assert_eq!((kind, decision), summary(&objects.build()), "seed {seed}, step {step}");
            *kinds.entry(kind).or_default() += 1;
        }
    }
    assert!(kinds.len() == 3 && kinds.values().all(|count| *count > 50), "{kinds:?}");
}
