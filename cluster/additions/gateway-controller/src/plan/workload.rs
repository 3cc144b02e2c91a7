//! The objects that run one proxy: a Secret with its routing table, a Deployment and a Service.

use super::{
    objects::{Lookup, Snapshot},
    status::{Problem, problem},
};
use api::annotations::SERVICE_TYPE;
use api::well_known::BUILT_IN_GATEWAY;
use gateway::config::{ADMIN_PORT, Config, DRAIN_SECONDS};
use k8s_openapi::{
    api::{apps::v1::Deployment, core::v1::Service},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Annotation of pods with the release of the nodes. The pods are replaced when it changes.
pub const RELEASE: &str = "trireme.io/release";
pub const SERVICE_TYPES: [&str; 3] = ["LoadBalancer", "NodePort", "ClusterIP"];
/// Number of Secrets for the parts of a large table.
pub const PART_SECRETS: usize = 80;
/// Key of the changed endpoints in their Secret.
pub const ENDPOINTS_KEY: &str = "endpoints.json.gz";
/// Replicas of a new Deployment. Users may scale it.
pub const REPLICAS: i32 = 2;

pub struct Workload {
    pub namespace: String,
    pub name: String,
    pub owner: OwnerReference,
    pub config: Config,
    /// Ports of the Service, and whether each is for UDP. Without any, nothing is created.
    pub ports: BTreeSet<(u16, bool)>,
    pub address: Option<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub is_critical: bool,
}

/// Returns `OWNER-SUFFIX`, or a substitute if a Service cannot have that name.
pub fn name_for(owner: &str, suffix: &str) -> String {
    let name = format!("{owner}-{suffix}");
    if name.len() <= 63 && name.starts_with(|c: char| c.is_ascii_lowercase()) && !name.contains('.') {
        return name;
    }
    let start: String = owner.replace('.', "-").chars().take(40).collect();
    format!("gw-{start}-{}-{suffix}", hex::encode(&Sha256::digest(owner)[..4]))
}

/// Returns whether the controller has made this object.
pub fn is_managed(metadata: &ObjectMeta) -> bool {
    metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(BUILT_IN_GATEWAY))
        .is_some_and(|proxy| metadata.name.as_ref().and_then(|name| name.split('.').next()) == Some(proxy))
}

pub fn part_secret(proxy: &str, index: usize) -> String {
    format!("{proxy}.part-{index}")
}

pub fn endpoints_secret(proxy: &str) -> String {
    format!("{proxy}.endpoints")
}

pub fn has_parts_volume(deployment: &Deployment) -> bool {
    let pod = deployment.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    pod.iter().flat_map(|pod| pod.volumes.iter().flatten()).any(|volume| volume.name == "parts")
}

impl Workload {
    pub fn new(namespace: &str, name: String, owner: OwnerReference, config: Config) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name,
            owner: OwnerReference { controller: Some(true), ..owner },
            config,
            ports: BTreeSet::new(),
            address: None,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            is_critical: false,
        }
    }

    fn all_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        labels.insert("app.kubernetes.io/managed-by".into(), "trireme".into());
        labels.insert(BUILT_IN_GATEWAY.into(), self.name.clone());
        labels
    }

    fn metadata(&self) -> Value {
        json!({
            "name": self.name, "namespace": self.namespace, "ownerReferences": [self.owner],
            "labels": self.all_labels(), "annotations": self.annotations,
        })
    }

    /// Returns the metadata of its Secrets, without a name. It lacks the annotations, with which other controllers would
    /// copy them.
    pub fn secret_metadata(&self) -> ObjectMeta {
        ObjectMeta {
            namespace: Some(self.namespace.clone()),
            labels: Some(self.all_labels()),
            owner_references: Some(vec![self.owner.clone()]),
            ..ObjectMeta::default()
        }
    }

    /// `stored_type` is that of the present Service, which users may change.
    pub fn service(&self, stored_type: Option<&str>) -> Value {
        let chosen = self.annotations.get(SERVICE_TYPE).map(String::as_str).or(stored_type);
        let service_type = chosen.filter(|name| SERVICE_TYPES.contains(name)).unwrap_or("LoadBalancer");
        let port = |(number, is_udp): &(u16, bool)| {
            let (name, protocol) = if *is_udp { ("udp", "UDP") } else { ("tcp", "TCP") };
            json!({"name": format!("{name}-{number}"), "port": number, "targetPort": number, "protocol": protocol})
        };
        let ports = Vec::from_iter(self.ports.iter().map(port));
        let mut spec =
            json!({"type": service_type, "selector": {BUILT_IN_GATEWAY: self.name}, "ports": ports});
        if service_type != "ClusterIP" {
            // This preserves the addresses of clients, which logs and source ranges need.
            spec["externalTrafficPolicy"] = "Local".into();
        }
        if let (Some(address), "LoadBalancer") = (self.address, service_type) {
            spec["loadBalancerIP"] = address.to_string().into();
        }
        json!({"apiVersion": "v1", "kind": "Service", "metadata": self.metadata(), "spec": spec})
    }

    pub fn deployment(&self, replicas: i32, release: &str, has_parts: bool) -> Value {
        let mut annotations = self.annotations.clone();
        annotations.insert(RELEASE.into(), release.into());
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": self.metadata(),
            "spec": {
                "replicas": replicas, "revisionHistoryLimit": 2, "selector": {"matchLabels": {BUILT_IN_GATEWAY: self.name}},
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "100%", "maxUnavailable": 0}},
                "template": {"metadata": {"labels": self.all_labels(), "annotations": annotations}, "spec": self.pod(has_parts)},
            },
        })
    }

    /// Returns the `spec` of the pods. It meets the Pod Security Standard `restricted`.
    fn pod(&self, has_parts: bool) -> Value {
        let health = json!({"path": "/healthz", "port": "metrics"});
        let prefer = |weight: u8, keys: &str| {
            json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": weight, "podAffinityTerm": {
                "topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {BUILT_IN_GATEWAY: self.name}},
                keys: ["pod-template-hash"],
            }}]})
        };
        let mut volumes = vec![
            ("routes", "/etc/gateway", ("secret", json!({"secretName": self.name}))),
            (
                "endpoints",
                "/etc/gateway-endpoints",
                ("secret", json!({"secretName": endpoints_secret(&self.name), "optional": true})),
            ),
        ];
        let mut variables =
            vec![json!({"name": "TRIREME_ENDPOINTS", "value": format!("{}/{ENDPOINTS_KEY}", volumes[1].1)})];
        if has_parts {
            let source =
                |index| json!({"secret": {"name": part_secret(&self.name, index), "optional": true}});
            volumes.push((
                "parts",
                "/etc/gateway-parts",
                ("projected", json!({"sources": Vec::from_iter((0..PART_SECRETS).map(source))})),
            ));
            variables.push(json!({"name": "TRIREME_PARTS", "value": volumes[2].1}));
        }
        let mut pod = json!({
            "automountServiceAccountToken": false, "enableServiceLinks": false,
            "terminationGracePeriodSeconds": DRAIN_SECONDS + 5,
            // Replicas spread over nodes. New pods start beside the old ones, so that the address need not move.
            "affinity": {"podAntiAffinity": prefer(100, "matchLabelKeys"), "podAffinity": prefer(50, "mismatchLabelKeys")},
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65534, "runAsGroup": 65534,
                "seccompProfile": {"type": "RuntimeDefault"},
                "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}],
            },
            "volumes": volumes.iter().map(|(name, _, source)| json!({"name": name, source.0: source.1})).collect::<Vec<_>>(),
            "containers": [{
                // Agents make the image themselves.
                "name": "proxy", "image": "trireme/gateway", "imagePullPolicy": "Never",
                "args": ["--routes=/etc/gateway/routes.json.gz"], "env": variables,
                "ports": [{"name": "metrics", "containerPort": ADMIN_PORT, "protocol": "TCP"}],
                "volumeMounts": volumes.iter().map(|(name, path, _)| json!({"name": name, "mountPath": path, "readOnly": true})).collect::<Vec<_>>(),
                "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
                "readinessProbe": {"httpGet": health, "periodSeconds": 2, "timeoutSeconds": 5},
                "livenessProbe": {"httpGet": health, "timeoutSeconds": 5, "failureThreshold": 6},
                "securityContext": {
                    "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
                },
            }],
        });
        // Kubelets do not have the image.
        let terms =
            json!([{"matchExpressions": [{"key": rules::nodes::KUBELET_LABEL, "operator": "DoesNotExist"}]}]);
        pod["affinity"]["nodeAffinity"] =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        if self.is_critical {
            pod["priorityClassName"] = "system-cluster-critical".into();
        }
        pod
    }

    /// Returns the addresses and host names of the proxy, and why it does not serve yet.
    pub fn observe(&self, snapshot: &Snapshot, lookup: &dyn Lookup) -> (Vec<String>, Option<Problem>) {
        let Self { namespace, name, .. } = self;
        let service = lookup.service(namespace, name).filter(|service| is_managed(&service.metadata));
        let addresses = service.as_deref().map(addresses).unwrap_or_default();
        let deployment =
            lookup.deployment(namespace, name).filter(|deployment| is_managed(&deployment.metadata));
        let status = deployment.as_ref().and_then(|deployment| deployment.status.as_ref());
        let has_address = match self.address {
            Some(wanted) => addresses.iter().any(|address| address.parse() == Ok(wanted)),
            None => !addresses.is_empty(),
        };
        let pending = if let Some(failure) = snapshot.failures.get(&(namespace.clone(), name.clone())) {
            Some(problem("NoResources", failure))
        } else if !has_address {
            Some(self.lack_of_address(service.as_deref()))
        } else if status.and_then(|status| status.available_replicas).unwrap_or(0) == 0 {
            Some(problem("Pending", format!("Deployment {namespace}/{name} has no available pod")))
        } else {
            None
        };
        (addresses, pending)
    }

    fn lack_of_address(&self, service: Option<&Service>) -> Problem {
        let Self { namespace, name, .. } = self;
        let conditions = service.and_then(|service| service.status.as_ref()?.conditions.as_ref());
        let refusal = conditions.into_iter().flatten().find(|condition| condition.status == "False");
        let reason =
            if refusal.and(self.address).is_some() { "AddressNotUsable" } else { "AddressNotAssigned" };
        let hint = match service.is_some_and(is_internal) {
            true => "only the type LoadBalancer can have a requested one",
            false => "it needs --load-balancer-addresses of the servers, or another load balancer",
        };
        let why = refusal.map_or(hint, |condition| &condition.message);
        problem(reason, format!("Service {namespace}/{name} has no address: {why}"))
    }
}

pub fn service_type(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.type_.as_deref()
}

fn is_internal(service: &Service) -> bool {
    matches!(service_type(service), Some("ClusterIP" | "NodePort"))
}

fn addresses(service: &Service) -> Vec<String> {
    let assigned = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let assigned =
        assigned.into_iter().flatten().filter_map(|entry| entry.ip.as_ref().or(entry.hostname.as_ref()));
    let external = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    let cluster = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
    match is_internal(service) {
        true => external.chain(cluster).cloned().collect(),
        false => assigned.chain(external).cloned().collect(),
    }
}
