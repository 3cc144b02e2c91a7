//! Random small clusters and pods that use all filters and scores. A seed always gives the same objects: recorded decisions
//! depend on it, so a change of this file needs a new recording.

use serde_json::{Value, json};

use super::objects::{self, HOSTNAME, ZONE, bound_volume, mount, object, set_priority};

pub const NAMESPACES: [&str; 2] = ["red", "blue"];
/// Pods of a case. Each has another priority: kube-scheduler orders victims of equal priority by chance.
pub const PODS: usize = 30;
const APPLICATIONS: [&str; 3] = ["web", "db", "cache"];
const ZONES: [&str; 3] = ["a", "b", "c"];
const IMAGES: [&str; 2] = ["example.com/small:1", "example.com/large:1"];
const GPU: &str = "example.com/gpu";
const VOLUMES: usize = 6;

/// Returns the profiles that the cases use. All nodes of such small clusters are scored.
pub fn profiles() -> Value {
    let fit = |strategy: Value| json!({"name": "NodeResourcesFit", "args": {"scoringStrategy": strategy}});
    let resources =
        json!([{"name": "cpu", "weight": 3}, {"name": "memory", "weight": 1}, {"name": GPU, "weight": 5}]);
    let shape = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 60, "score": 10}, {"utilization": 100, "score": 3}]});
    let constraints = json!([{"maxSkew": 2, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule"},
        {"maxSkew": 1, "topologyKey": HOSTNAME, "whenUnsatisfiable": "ScheduleAnyway"}]);
    let added = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 20, "preference": node_term("disk", "Exists", &[])}],
        "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [node_term(ZONE, "NotIn", &["c"])]}});
    json!([
        {"schedulerName": "plain"},
        {"schedulerName": "packer",
            "plugins": {"score": {"enabled": [{"name": "NodeResourcesFit", "weight": 4}], "disabled": [{"name": "ImageLocality"}]}},
            "pluginConfig": [fit(json!({"type": "MostAllocated", "resources": resources})),
                {"name": "InterPodAffinity", "args": {"hardPodAffinityWeight": 50, "ignorePreferredTermsOfExistingPods": true}}]},
        {"schedulerName": "tuned",
            "plugins": {"multiPoint": {"disabled": [{"name": "NodePorts"}]}},
            "pluginConfig": [fit(json!({"type": "RequestedToCapacityRatio", "resources": resources, "requestedToCapacityRatio": shape})),
                {"name": "NodeResourcesBalancedAllocation", "args": {"resources": [{"name": "cpu"}, {"name": "memory"}, {"name": GPU}]}},
                {"name": "PodTopologySpread", "args": {"defaultingType": "List", "defaultConstraints": constraints}},
                {"name": "NodeAffinity", "args": {"addedAffinity": added}}]},
    ])
}

pub fn namespace(name: &str) -> Value {
    let mut namespace = object("Namespace", "", name, Value::Null);
    namespace["metadata"]["labels"] = json!({"color": name});
    namespace
}

pub struct Case {
    /// Nodes, volumes, Services and PodDisruptionBudgets.
    pub objects: Vec<Value>,
    /// In the order in which they are scheduled.
    pub pods: Vec<Value>,
}

pub fn case(seed: u64) -> Case {
    let mut random = Random { state: seed, seed, nodes: 0 };
    random.nodes = 3 + random.below(6);
    let mut objects = Vec::new();
    for number in 0..random.nodes {
        objects
            .extend([random.node(number), objects::csi_node(&random.node_name(number), 1 + random.below(2))]);
    }
    (0..VOLUMES).for_each(|number| objects.extend(random.volume(number)));
    for application in APPLICATIONS {
        let labels = json!({"app": application});
        if random.chance(60) {
            objects.push(object(
                "Service",
                NAMESPACES[0],
                application,
                json!({"selector": labels, "clusterIP": "None"}),
            ));
        }
        if random.chance(30) {
            let spec = json!({"maxUnavailable": 0, "selector": {"matchLabels": labels}});
            objects.push(object("PodDisruptionBudget", NAMESPACES[0], application, spec));
        }
    }
    let profile = random.pick(&["plain", "plain", "packer", "tuned"]);
    let mut priorities: Vec<usize> = (0..PODS).collect();
    let next = |number| {
        let mut pod = random.pod(number);
        pod["spec"]["schedulerName"] = profile.into();
        set_priority(&mut pod, priorities.swap_remove(random.below(priorities.len())));
        pod
    };
    Case { objects, pods: (0..PODS).map(next).collect() }
}

fn node_term(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

struct Random {
    state: u64,
    seed: u64,
    nodes: usize,
}

impl Random {
    /// SplitMix64.
    fn below(&mut self, limit: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ self.state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % limit as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn node_name(&self, number: usize) -> String {
        format!("s{}-n{number}", self.seed)
    }

    fn node(&mut self, number: usize) -> Value {
        let mut labels = json!({});
        for (key, percent, values) in [(ZONE, 85, &ZONES[..]), ("disk", 50, &["ssd", "hdd"][..])] {
            if self.chance(percent) {
                labels[key] = self.pick(values).into();
            }
        }
        let allocatable = json!({"cpu": self.pick(&["2", "4", "8"]), "memory": self.pick(&["4Gi", "8Gi", "16Gi"]),
            "pods": self.pick(&["4", "110", "110"]), GPU: self.pick(&["0", "0", "2"])});
        let mut node = objects::node(&self.node_name(number), labels, allocatable);
        for (key, effect) in
            [("dedicated", "NoSchedule"), ("slow", "PreferNoSchedule"), ("old", "PreferNoSchedule")]
        {
            if self.chance(15) {
                push(&mut node["spec"]["taints"], json!({"key": key, "value": "yes", "effect": effect}));
            }
        }
        if self.chance(8) {
            node["spec"]["unschedulable"] = true.into();
            push(
                &mut node["spec"]["taints"],
                json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}),
            );
        }
        for (image, mebibytes) in IMAGES.into_iter().zip([100, 900]) {
            if self.chance(40) {
                push(&mut node["status"]["images"], json!({"names": [image], "sizeBytes": mebibytes << 20}));
            }
        }
        node
    }

    fn volume(&mut self, number: usize) -> [Value; 2] {
        let mode = self.pick(&["ReadWriteMany", "ReadWriteMany", "ReadWriteOncePod"]);
        let [mut volume, claim] = bound_volume(NAMESPACES[0], &format!("s{}-v{number}", self.seed), mode);
        match self.below(4) {
            0 => volume["metadata"]["labels"] = json!({ZONE: self.pick(&["a", "b__c"])}),
            1 => {
                volume["spec"]["nodeAffinity"] =
                    json!({"required": {"nodeSelectorTerms": [self.node_term()]}})
            }
            _ => {}
        }
        [volume, claim]
    }

    fn node_term(&mut self) -> Value {
        match self.below(3) {
            0 => node_term(ZONE, self.pick(&["In", "NotIn"]), &[self.pick(&ZONES), self.pick(&ZONES)]),
            1 => node_term("disk", "In", &["ssd"]),
            _ => node_term("disk", self.pick(&["Exists", "DoesNotExist"]), &[]),
        }
    }

    fn pod(&mut self, number: usize) -> Value {
        let namespace = NAMESPACES[usize::from(self.chance(25))];
        let labels = json!({"app": self.pick(&APPLICATIONS), "track": self.pick(&["stable", "canary"])});
        let mut requests = json!({});
        for (name, amounts) in
            [("cpu", ["100m", "500m", "1500m", "3"]), ("memory", ["128Mi", "1Gi", "2Gi", "5Gi"])]
        {
            if self.chance(80) {
                requests[name] = self.pick(&amounts).into();
            }
        }
        let mut pod = objects::pod(namespace, &format!("p{number}"), labels, requests);
        let container = &mut pod["spec"]["containers"][0];
        container["image"] = self.pick(&IMAGES).into();
        if self.chance(10) {
            container["resources"]["requests"][GPU] = "1".into();
            container["resources"]["limits"] = json!({GPU: "1"});
        }
        if self.chance(15) {
            container["ports"] = json!([{"containerPort": 80, "hostPort": 8080, "hostIP": self.pick(&["0.0.0.0", "127.0.0.1", "127.0.0.2"])}]);
        }
        if namespace == NAMESPACES[0] && self.chance(25) {
            let volume = self.below(VOLUMES);
            mount(&mut pod, &format!("s{}-v{volume}", self.seed));
        }
        self.add_node_rules(&mut pod["spec"]);
        self.add_pod_rules(&mut pod["spec"]);
        pod
    }

    fn add_node_rules(&mut self, spec: &mut Value) {
        for key in ["dedicated", "slow", "node.kubernetes.io/unschedulable"] {
            if self.chance(25) {
                push(&mut spec["tolerations"], json!({"key": key, "operator": "Exists"}));
            }
        }
        if self.chance(10) {
            spec["nodeSelector"] = json!({"disk": "ssd"});
        }
        let number = self.below(self.nodes);
        let named = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [self.node_name(number)]}]});
        if self.chance(20) {
            let term = if self.chance(25) { named } else { self.node_term() };
            spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": [term]});
        }
        while self.chance(25) {
            let term = json!({"weight": 1 + self.below(100), "preference": self.node_term()});
            push(
                &mut spec["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"],
                term,
            );
        }
    }

    fn add_pod_rules(&mut self, spec: &mut Value) {
        for kind in ["podAffinity", "podAntiAffinity"] {
            while self.chance(12) {
                push(
                    &mut spec["affinity"][kind]["requiredDuringSchedulingIgnoredDuringExecution"],
                    self.pod_term(),
                );
            }
            while self.chance(20) {
                let term = json!({"weight": 1 + self.below(100), "podAffinityTerm": self.pod_term()});
                push(&mut spec["affinity"][kind]["preferredDuringSchedulingIgnoredDuringExecution"], term);
            }
        }
        for (key, action) in
            [ZONE, HOSTNAME].into_iter().flat_map(|key| [(key, "DoNotSchedule"), (key, "ScheduleAnyway")])
        {
            if !self.chance(12) {
                continue;
            }
            let mut constraint = json!({"topologyKey": key, "whenUnsatisfiable": action, "maxSkew": 1 + self.below(2),
                "labelSelector": self.selector(), "nodeAffinityPolicy": self.pick(&["Honor", "Ignore"]),
                "nodeTaintsPolicy": self.pick(&["Honor", "Ignore"])});
            if action == "DoNotSchedule" && self.chance(20) {
                constraint["minDomains"] = 3.into();
            }
            push(&mut spec["topologySpreadConstraints"], constraint);
        }
    }

    fn selector(&mut self) -> Value {
        let application = self.pick(&APPLICATIONS);
        match self.below(8) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": [application]}]}),
            2 => {
                json!({"matchExpressions": [{"key": "app", "operator": "In", "values": [application, "web"]}]})
            }
            3 => json!({"matchLabels": {"app": application, "track": "stable"}}),
            _ => json!({"matchLabels": {"app": application}}),
        }
    }

    fn pod_term(&mut self) -> Value {
        let mut term =
            json!({"topologyKey": self.pick(&[ZONE, HOSTNAME, HOSTNAME]), "labelSelector": self.selector()});
        match self.below(8) {
            0 => term["namespaces"] = json!(NAMESPACES),
            1 => term["namespaceSelector"] = json!({}),
            2 => term["namespaceSelector"] = json!({"matchLabels": {"color": self.pick(&NAMESPACES)}}),
            _ => {}
        }
        term
    }
}
