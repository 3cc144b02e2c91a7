//! Pod templates in the shape of those in charts. Each workload has its own names, images, variables, resources and volumes, so
//! that only its own pods are similar to each other. The same number gives the same workload.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

pub const PODS_PER_WORKLOAD: usize = 3;

const WORDS: &str = "account admin alert archive audit auth billing broker cache cart catalog checkout client cloud config cron \
    customer database debug delivery edge email event export feature feed fraud gateway graph identity image import index invoice \
    ledger limit listen log loyalty media metrics notify order partner payment pool price profile proxy queue quota refund region \
    report retry review router search session shipping stock storage stream sync tax tenant timeout token tracing upload worker";
/// Variables that most charts set from the pod's own fields.
const FIELDS: [(&str, &str); 4] = [
    ("POD_NAME", "metadata.name"),
    ("POD_NAMESPACE", "metadata.namespace"),
    ("POD_IP", "status.podIP"),
    ("NODE_NAME", "spec.nodeName"),
];

/// Returns the template of a workload: on average two containers, each with eleven variables. No scheduler takes its pods.
pub fn template(workload: usize) -> Value {
    let words = WORDS.split_whitespace().collect();
    Generator { random: SmallRng::seed_from_u64(workload as u64), words }.template(workload)
}

struct Generator {
    random: SmallRng,
    words: Vec<&'static str>,
}

impl Generator {
    fn template(&mut self, workload: usize) -> Value {
        let name = self.name(2, "-");
        let version = self.version();
        let volumes: Vec<Value> = (0..self.number(1, 3)).map(|n| self.volume(&name, n)).collect();
        let containers: Vec<Value> =
            (0..self.number(1, 3)).map(|n| self.container(&name, n, &volumes)).collect();
        let checksum = format!("{:032x}{:032x}", self.random.random::<u128>(), self.random.random::<u128>());
        let user = self.number(1000, 65534);
        let mut template = json!({
            "metadata": {
                "labels": {
                    "app.kubernetes.io/name": name, "app.kubernetes.io/instance": format!("{name}-{workload}"),
                    "app.kubernetes.io/component": self.word(), "app.kubernetes.io/version": version,
                    "app.kubernetes.io/managed-by": "Helm", "helm.sh/chart": format!("{name}-{}", self.version()),
                },
                "annotations": {"checksum/config": checksum, format!("{}.example.com/{}", self.word(), self.word()): self.name(3, ",")},
            },
            "spec": {"schedulerName": "none", "containers": containers, "volumes": volumes},
        });
        let spec = &mut template["spec"];
        if self.mostly() {
            spec["securityContext"] = json!({"runAsNonRoot": true, "runAsUser": user, "fsGroup": user, "seccompProfile": {"type": "RuntimeDefault"}});
        }
        if self.mostly() {
            spec["topologySpreadConstraints"] = json!([{"maxSkew": self.number(1, 3), "topologyKey": "topology.kubernetes.io/zone",
                "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": {"app.kubernetes.io/name": name}}}]);
        }
        if !self.mostly() {
            spec["tolerations"] = json!([{"key": format!("example.com/{}", self.word()), "operator": "Exists", "effect": "NoSchedule"}]);
        }
        template
    }

    fn container(&mut self, workload: &str, position: usize, volumes: &[Value]) -> Value {
        let name = format!("{}-{position}", self.word());
        let (port, port_name) = (self.number(1024, 9999), format!("http-{position}"));
        let memory = format!("{}Mi", 32 * self.number(1, 64));
        let arguments: Vec<String> =
            (0..self.number(0, 4)).map(|_| format!("--{}={}", self.name(2, "-"), self.setting())).collect();
        let variables: Vec<Value> = (0..self.number(4, 18)).map(|n| self.variable(workload, n)).collect();
        let mount = |volume: &Value| json!({"name": volume["name"], "mountPath": format!("/etc/{name}/{}", volume["name"].as_str().unwrap_or_default())});
        let mut container = json!({
            "name": name, "image": format!("registry.example.com/{workload}/{name}:{}", self.version()), "args": arguments,
            "ports": [{"name": port_name, "containerPort": port}], "env": variables, "volumeMounts": volumes.iter().map(mount).collect::<Value>(),
            "resources": {"requests": {"cpu": format!("{}m", 10 * self.number(1, 50)), "memory": memory}, "limits": {"memory": memory}},
        });
        for probe in ["livenessProbe", "readinessProbe"] {
            if self.mostly() {
                container[probe] = json!({"httpGet": {"path": format!("/{}/health", self.word()), "port": port_name},
                    "initialDelaySeconds": self.number(1, 60), "periodSeconds": self.number(5, 30), "timeoutSeconds": self.number(1, 5)});
            }
        }
        if self.mostly() {
            container["securityContext"] = json!({"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": self.mostly(), "capabilities": {"drop": ["ALL"]}});
        }
        container
    }

    fn variable(&mut self, workload: &str, position: usize) -> Value {
        if let Some((name, path)) = FIELDS.get(position)
            && self.mostly()
        {
            return json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
        }
        let name = format!("{}_{position}", self.name(2, "_").to_uppercase());
        let reference = json!({"name": format!("{workload}-{}", self.word()), "key": self.word()});
        match self.number(0, 7) {
            0 => json!({"name": name, "valueFrom": {"secretKeyRef": reference}}),
            1 => json!({"name": name, "valueFrom": {"configMapKeyRef": reference}}),
            _ => json!({"name": name, "value": self.setting()}),
        }
    }

    fn volume(&mut self, workload: &str, position: usize) -> Value {
        let name = format!("{}-{position}", self.word());
        match self.number(0, 2) {
            0 => json!({"name": name, "configMap": {"name": format!("{workload}-{name}")}}),
            1 => json!({"name": name, "secret": {"secretName": format!("{workload}-{name}")}}),
            _ => json!({"name": name, "emptyDir": {"sizeLimit": format!("{}Mi", 64 * self.number(1, 16))}}),
        }
    }

    fn setting(&mut self) -> String {
        match self.number(0, 3) {
            0 => self.number(0, 100_000).to_string(),
            1 => format!(
                "http://{}.{}.svc.cluster.local:{}",
                self.name(2, "-"),
                self.word(),
                self.number(80, 9999)
            ),
            2 => format!("{:016x}", self.random.random::<u64>()),
            _ => self.word().to_owned(),
        }
    }

    fn version(&mut self) -> String {
        format!("{}.{}.{}", self.number(0, 9), self.number(0, 30), self.number(0, 20))
    }

    fn name(&mut self, words: usize, separator: &str) -> String {
        (0..words).map(|_| self.word()).collect::<Vec<_>>().join(separator)
    }

    fn word(&mut self) -> &'static str {
        self.words.choose(&mut self.random).expect("there are words")
    }

    /// Returns a number between the two, which may be either of them.
    fn number(&mut self, lowest: usize, highest: usize) -> usize {
        self.random.random_range(lowest..=highest)
    }

    fn mostly(&mut self) -> bool {
        self.random.random_bool(0.8)
    }
}
