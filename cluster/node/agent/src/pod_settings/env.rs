//! Environment variables of a container: `$(VAR)` expansion, references, service variables. Pure.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use api::formats::quantity::Quantity;
use client::newer_kinds::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, ResourceFieldSelector, Secret,
    Service, ServiceSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::pod::{qos, spec};
use crate::pod_settings::downward_text::lines;
use crate::pod_settings::env_files::{self, Files};

/// Error of a container's environment: the message of `CreateContainerConfigError`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvError {
    #[error("{kind} \"{name}\" not found")]
    NotFound { kind: &'static str, name: String },
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    NoKey { kind: &'static str, namespace: String, name: String, key: String },
    #[error("unsupported fieldPath: {0}")]
    FieldPath(String),
    #[error("unsupported container resource: {0}")]
    Resource(String),
    #[error("container {0} not found")]
    NoContainer(String),
    #[error("couldn't parse env file: {0}")]
    File(String),
    #[error("environment variable key \"{key}\" not found in file \"{path}\"")]
    NoFileKey { key: String, path: String },
    #[error("environment variables exceed {max} bytes in total", max = ExpansionLimit::MAX_BYTES)]
    TooLarge,
    #[error("environment variable {0}: unsupported valueFrom source")]
    Source(String),
}

/// Reference to a ConfigMap or Secret in the pod's namespace, or to all ClusterTrustBundles.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SourceRef {
    ConfigMap(String),
    Secret(String),
    TrustBundles,
}

/// ConfigMaps and Secrets to which a pod refers, as far as they exist.
#[derive(Clone, Default)]
pub struct ReferencedObjects {
    pub config_maps: HashMap<String, Arc<ConfigMap>>,
    pub secrets: HashMap<String, Arc<Secret>>,
    /// All ClusterTrustBundles, if the pod refers to any.
    pub trust_bundles: Vec<Arc<ClusterTrustBundle>>,
}

/// Input for a container's environment.
pub struct EnvInput<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub node: &'a NodeValues,
    pub objects: &'a ReferencedObjects,
    /// All Services of the cluster.
    pub services: &'a [Arc<Service>],
    pub files: &'a Files,
}

/// Values of the node and its network for references to fields and resources of a pod.
#[derive(Clone, Debug, Default)]
pub struct NodeValues {
    pub pod_ips: Vec<String>,
    pub host_ips: Vec<String>,
    /// Allocatable resources of the node.
    pub cpu_milli: i64,
    pub memory_bytes: i64,
    pub disk_bytes: i64,
}

impl NodeValues {
    /// Returns the values for a pod with these addresses.
    pub fn for_pod(&self, pod_ips: &[IpAddr]) -> NodeValues {
        NodeValues { pod_ips: pod_ips.iter().map(ToString::to_string).collect(), ..self.clone() }
    }
}

/// ConfigMaps and Secrets to which a container's environment refers.
pub fn references(container: &Container) -> Vec<SourceRef> {
    let mut refs = Vec::new();
    for from in container.env_from.iter().flatten() {
        refs.extend(from.config_map_ref.iter().map(|r| SourceRef::ConfigMap(r.name.clone())));
        refs.extend(from.secret_ref.iter().map(|r| SourceRef::Secret(r.name.clone())));
    }
    for source in container.env.iter().flatten().filter_map(|e| e.value_from.as_ref()) {
        refs.extend(source.config_map_key_ref.iter().map(|r| SourceRef::ConfigMap(r.name.clone())));
        refs.extend(source.secret_key_ref.iter().map(|r| SourceRef::Secret(r.name.clone())));
    }
    refs
}

/// Builds the environment, in the order of declaration and with service variables last.
pub fn build(input: &EnvInput<'_>) -> Result<Vec<(String, String)>, EnvError> {
    let services = service_variables(input.pod, input.services);
    let mut env = Ordered::default();
    let limit = ExpansionLimit::default();
    env_from(input, &mut env, &limit)?;
    for var in input.container.env.iter().flatten() {
        let value = match (&var.value, &var.value_from) {
            (Some(text), _) if !text.is_empty() => {
                Some(expand(text, limit.apply(|name| env.get(name).or_else(|| services.get(name)).cloned())))
            }
            (_, Some(source)) => resolve(input, var, source)?.inspect(|value| limit.add(value)),
            _ => Some(String::new()),
        };
        limit.check()?;
        if let Some(value) = value {
            env.set(var.name.clone(), value);
        }
    }
    for (name, value) in services {
        if env.get(&name).is_none() {
            env.set(name, value);
        }
    }
    Ok(env.list)
}

/// Ordered variables. A later value replaces an earlier one in place.
#[derive(Default)]
struct Ordered {
    list: Vec<(String, String)>,
    index: HashMap<String, usize>,
}

impl Ordered {
    fn get(&self, name: &str) -> Option<&String> {
        self.index.get(name).map(|i| &self.list[*i].1)
    }

    fn set(&mut self, name: String, value: String) {
        match self.index.get(&name) {
            Some(i) => self.list[*i].1 = value,
            None => {
                self.index.insert(name.clone(), self.list.len());
                self.list.push((name, value));
            }
        }
    }
}

fn env_from(input: &EnvInput<'_>, env: &mut Ordered, limit: &ExpansionLimit) -> Result<(), EnvError> {
    for from in input.container.env_from.iter().flatten() {
        let prefix = from.prefix.as_deref().unwrap_or("");
        if let Some(r) = &from.config_map_ref {
            match input.objects.config_maps.get(&r.name) {
                Some(object) => {
                    for (k, v) in object.data.iter().flatten() {
                        [prefix, k, v].into_iter().for_each(|text| limit.add(text));
                        limit.check()?;
                        env.set(format!("{prefix}{k}"), v.clone());
                    }
                }
                None if r.optional == Some(true) => {}
                None => return Err(EnvError::NotFound { kind: "configmap", name: r.name.clone() }),
            }
        }
        if let Some(r) = &from.secret_ref {
            match input.objects.secrets.get(&r.name) {
                Some(object) => {
                    for (k, v) in object.data.iter().flatten() {
                        let value = String::from_utf8_lossy(&v.0).into_owned();
                        [prefix, k, &value].into_iter().for_each(|text| limit.add(text));
                        limit.check()?;
                        env.set(format!("{prefix}{k}"), value);
                    }
                }
                None if r.optional == Some(true) => {}
                None => return Err(EnvError::NotFound { kind: "secret", name: r.name.clone() }),
            }
        }
    }
    Ok(())
}

/// Resolves a reference; `None` if it is optional and missing.
fn resolve(input: &EnvInput<'_>, var: &EnvVar, source: &EnvVarSource) -> Result<Option<String>, EnvError> {
    if let Some(r) = &source.field_ref {
        return field(input.pod, input.node, r).map(Some);
    }
    if let Some(r) = &source.resource_field_ref {
        return resource(input.pod, Some(input.container), input.node, r).map(Some);
    }
    if let Some(r) = &source.file_key_ref {
        let text = input.files.get(&(r.volume_name.clone(), r.path.clone()));
        let text = text.ok_or_else(|| EnvError::Source(var.name.clone()))?.as_ref();
        let value = text.map_err(|e| EnvError::File(e.clone()))?;
        let value = env_files::value(value, &r.key).map_err(EnvError::File)?.filter(|v| !v.is_empty());
        return match value {
            None if r.optional != Some(true) => {
                Err(EnvError::NoFileKey { key: r.key.clone(), path: r.path.clone() })
            }
            value => Ok(value),
        };
    }
    let (kind, name, key, optional, value) = if let Some(r) = &source.config_map_key_ref {
        let object = input.objects.config_maps.get(&r.name);
        let value = object.map(|o| o.data.as_ref().and_then(|d| d.get(&r.key)).cloned());
        (("configmap", "ConfigMap"), &r.name, &r.key, r.optional, value)
    } else if let Some(r) = &source.secret_key_ref {
        let object = input.objects.secrets.get(&r.name);
        let text = |b: &k8s_openapi::ByteString| String::from_utf8_lossy(&b.0).into_owned();
        let value = object.map(|o| o.data.as_ref().and_then(|d| d.get(&r.key)).map(text));
        (("secret", "Secret"), &r.name, &r.key, r.optional, value)
    } else {
        return Err(EnvError::Source(var.name.clone()));
    };
    match value {
        Some(Some(value)) => Ok(Some(value)),
        _ if optional == Some(true) => Ok(None),
        None => Err(EnvError::NotFound { kind: kind.0, name: name.clone() }),
        Some(None) => Err(EnvError::NoKey {
            kind: kind.1,
            namespace: spec::namespace(input.pod).to_owned(),
            name: name.clone(),
            key: key.clone(),
        }),
    }
}

/// Limit for the total size of expanded values: no program can start with more. Without it, values that each contain
/// others twice would exhaust the memory.
#[derive(Default)]
pub struct ExpansionLimit(Cell<usize>);

impl ExpansionLimit {
    const MAX_BYTES: usize = 4 << 20;

    /// Wraps `lookup`, which returns empty values once the limit is exceeded.
    pub fn apply(&self, lookup: impl Fn(&str) -> Option<String>) -> impl Fn(&str) -> Option<String> {
        move |name| {
            if self.check().is_err() {
                return Some(String::new());
            }
            lookup(name).inspect(|value| self.add(value))
        }
    }

    fn add(&self, value: &str) {
        self.0.set(self.0.get().saturating_add(value.len()));
    }

    /// Returns an error if the limit was exceeded. The expanded values are then incomplete.
    pub fn check(&self) -> Result<(), EnvError> {
        if self.0.get() > Self::MAX_BYTES { Err(EnvError::TooLarge) } else { Ok(()) }
    }
}

/// Expands `$(NAME)` with the values of `lookup`. Unknown names are left unchanged; `$$` becomes `$`.
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // Without it, every `$(` after the last `)` would be searched to the end.
    let unclosed = text.rfind(')').map_or(text.len(), |at| text.len() - at - 1);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some((name, tail)) =
            after.strip_prefix('(').filter(|t| t.len() > unclosed).and_then(|t| t.split_once(')'))
        {
            match lookup(name) {
                Some(value) => out.push_str(&value),
                None => out.push_str(&format!("$({name})")),
            }
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    out
}

/// Value of a field of the pod (`fieldRef`), for an environment variable or a file.
pub fn field(pod: &Pod, node: &NodeValues, selector: &ObjectFieldSelector) -> Result<String, EnvError> {
    let path = selector.field_path.as_str();
    let meta = &pod.metadata;
    if let Some((map, key)) = path.strip_suffix("']").and_then(|p| p.split_once("['")) {
        let values = match map {
            "metadata.labels" => &meta.labels,
            "metadata.annotations" => &meta.annotations,
            _ => return Err(EnvError::FieldPath(path.to_owned())),
        };
        return Ok(values.as_ref().and_then(|m| m.get(key)).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => spec::name(pod).to_owned(),
        "metadata.namespace" => spec::namespace(pod).to_owned(),
        "metadata.uid" => spec::uid(pod).to_owned(),
        "metadata.labels" => lines(meta.labels.as_ref()),
        "metadata.annotations" => lines(meta.annotations.as_ref()),
        "spec.nodeName" => spec::spec(pod).node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => spec::spec(pod).service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => node.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => node.host_ips.join(","),
        "status.podIP" => node.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => node.pod_ips.join(","),
        _ => return Err(EnvError::FieldPath(path.to_owned())),
    })
}

/// Value of a container's request or limit (`resourceFieldRef`); `own` is the default container. Without a limit, the
/// pod's limit or else the node's allocatable amount.
pub fn resource(
    pod: &Pod,
    own: Option<&Container>,
    node: &NodeValues,
    selector: &ResourceFieldSelector,
) -> Result<String, EnvError> {
    let all = || {
        let s = spec::spec(pod);
        s.containers.iter().chain(s.init_containers.iter().flatten())
    };
    let named = selector.container_name.as_deref().unwrap_or("");
    let container = match own {
        Some(own) if named.is_empty() || named == own.name => own,
        _ => all().find(|c| c.name == named).ok_or_else(|| EnvError::NoContainer(named.to_owned()))?,
    };
    let unsupported = || EnvError::Resource(selector.resource.clone());
    let (list, name) = selector.resource.split_once('.').ok_or_else(unsupported)?;
    let default_milli = match name {
        "cpu" => node.cpu_milli,
        "memory" => node.memory_bytes.saturating_mul(1000),
        "ephemeral-storage" => node.disk_bytes.saturating_mul(1000),
        _ if name.starts_with("hugepages-") => 0,
        _ => return Err(unsupported()),
    };
    let milli = match list {
        "limits" if matches!(name, "cpu" | "memory") => {
            qos::effective_limit_milli(pod, container, name).unwrap_or(default_milli)
        }
        "limits" => qos::limit_milli(container, name).unwrap_or(default_milli),
        "requests" => {
            let requests = container.resources.as_ref().and_then(|r| r.requests.as_ref());
            requests.and_then(|r| r.get(name)).map_or(0, |request| Quantity::from(request).milli_value())
        }
        _ => return Err(unsupported()),
    };
    let divisor = selector.divisor.as_ref().map(|divisor| Quantity::from(divisor).milli_value());
    let divisor = divisor.filter(|d| *d > 0).unwrap_or(1000);
    Ok((milli / divisor + i64::from(milli % divisor > 0)).to_string())
}

/// Removes the fields of a Service that neither its variables nor the wait for proxies need: every node caches all Services of the cluster.
pub fn trim_service(service: &mut Service) {
    let metadata = std::mem::take(&mut service.metadata);
    let spec = service.spec.take();
    service.metadata = ObjectMeta {
        name: metadata.name,
        namespace: metadata.namespace,
        resource_version: metadata.resource_version,
        deletion_timestamp: metadata.deletion_timestamp,
        ..ObjectMeta::default()
    };
    service.spec = spec.map(|s| ServiceSpec {
        cluster_ip: s.cluster_ip,
        ports: s.ports,
        selector: s.selector,
        ..ServiceSpec::default()
    });
    service.status = None;
}

/// Service environment variables: for the Services of the pod's namespace, and always for the API server's.
pub fn service_variables(pod: &Pod, services: &[Arc<Service>]) -> BTreeMap<String, String> {
    let links = spec::spec(pod).enable_service_links != Some(false);
    let mut vars = BTreeMap::new();
    for service in services {
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let name = service.metadata.name.as_deref().unwrap_or_default();
        let is_api = namespace == "default" && name == "kubernetes";
        let own = namespace == spec::namespace(pod);
        if is_api && !(own && links) {
            // A Service of the same name in the pod's own namespace takes precedence.
            let shadowed = links
                && services.iter().any(|s| {
                    s.metadata.namespace.as_deref() == Some(spec::namespace(pod))
                        && s.metadata.name.as_deref() == Some("kubernetes")
                });
            if !shadowed {
                add_variables(service, &mut vars);
            }
        } else if own && links {
            add_variables(service, &mut vars);
        }
    }
    vars
}

fn add_variables(service: &Service, vars: &mut BTreeMap<String, String>) {
    let Some(spec) = &service.spec else { return };
    let ip = spec.cluster_ip.as_deref().unwrap_or("");
    let ports = spec.ports.as_deref().unwrap_or_default();
    if ip.is_empty() || ip == "None" || ports.is_empty() {
        return;
    }
    let upper = |s: &str| s.to_uppercase().replace('-', "_");
    let prefix = upper(service.metadata.name.as_deref().unwrap_or_default());
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    vars.insert(format!("{prefix}_SERVICE_HOST"), ip.to_owned());
    vars.insert(format!("{prefix}_SERVICE_PORT"), ports[0].port.to_string());
    for (i, p) in ports.iter().enumerate() {
        if let Some(name) = p.name.as_deref().filter(|n| !n.is_empty()) {
            vars.insert(format!("{prefix}_SERVICE_PORT_{}", upper(name)), p.port.to_string());
        }
        let protocol = p.protocol.as_deref().unwrap_or("TCP");
        let url = format!("{}://{host}:{}", protocol.to_lowercase(), p.port);
        if i == 0 {
            vars.insert(format!("{prefix}_PORT"), url.clone());
        }
        let link = format!("{prefix}_PORT_{}_{}", p.port, protocol.to_uppercase());
        vars.insert(link.clone(), url);
        vars.insert(format!("{link}_PROTO"), protocol.to_lowercase());
        vars.insert(format!("{link}_PORT"), p.port.to_string());
        vars.insert(format!("{link}_ADDR"), ip.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node() -> NodeValues {
        NodeValues {
            pod_ips: vec!["10.244.0.5".into()],
            host_ips: vec!["192.0.2.1".into()],
            cpu_milli: 2000,
            memory_bytes: 4 << 30,
            disk_bytes: 0,
        }
    }

    fn env_of(container: Value, objects: &ReferencedObjects) -> Result<Vec<(String, String)>, EnvError> {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u",
            "labels": {"app": "x"}}, "spec": {"nodeName": "n1", "containers": [container]}}))
            .unwrap();
        let container = pod.spec.clone().unwrap().containers.remove(0);
        let files = Files::from([(("v".to_owned(), "f".to_owned()), Ok("A='one'".to_owned()))]);
        let input = EnvInput {
            pod: &pod,
            container: &container,
            node: &node(),
            objects,
            services: &[],
            files: &files,
        };
        build(&input)
    }

    #[test]
    fn references_are_expanded_like_in_kubernetes() {
        let lookup = |n: &str| (n == "A").then(|| "1".to_owned());
        let cases = [
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$(B)", "$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$A", "$A"),
            ("$(A", "$(A"),
            ("a$", "a$"),
            ("$()", "$()"),
        ];
        for (text, expected) in cases {
            assert_eq!(expand(text, lookup), expected, "{text}");
        }
    }

    #[test]
    fn every_source_is_resolved() {
        let config = serde_json::from_value(json!({"data": {"k": "v", "K2": "w"}})).unwrap();
        let secret = serde_json::from_value(json!({"data": {"s": "c2VjcmV0"}})).unwrap();
        let objects = ReferencedObjects {
            config_maps: HashMap::from([("c".to_owned(), Arc::new(config))]),
            secrets: HashMap::from([("s".to_owned(), Arc::new(secret))]),
            ..ReferencedObjects::default()
        };
        let env = env_of(
            json!({"name": "a", "resources": {"limits": {"cpu": "250m"}, "requests": {"memory": "10Mi"}},
            "envFrom": [{"prefix": "P_", "configMapRef": {"name": "c"}}, {"configMapRef": {"name": "no", "optional": true}}],
            "env": [
                {"name": "FIRST", "value": "1"},
                {"name": "SECOND", "value": "$(FIRST)-$(P_k)"},
                {"name": "CM", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "k"}}},
                {"name": "SEC", "valueFrom": {"secretKeyRef": {"name": "s", "key": "s"}}},
                {"name": "OPT", "valueFrom": {"secretKeyRef": {"name": "s", "key": "x", "optional": true}}},
                {"name": "FILE", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "f", "key": "A"}}},
                {"name": "NONE", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "f", "key": "B", "optional": true}}},
                {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "LABEL", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
                {"name": "CPUM", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1m"}}},
                {"name": "MEM", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Gi"}}},
                {"name": "REQ", "valueFrom": {"resourceFieldRef": {"resource": "requests.memory", "divisor": "1Mi"}}}]}),
            &objects,
        )
        .unwrap();
        let text: Vec<String> = env.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            text.join(" "),
            "P_K2=w P_k=v FIRST=1 SECOND=1-v CM=v SEC=secret FILE=one POD=p LABEL=x IP=10.244.0.5 CPU=1 CPUM=250 MEM=4 REQ=10"
        );
    }

    #[test]
    fn expansion_is_limited() {
        let double = |n: usize| json!({"name": format!("A{n}"), "value": format!("$(A{0})$(A{0})", n - 1)});
        let mut env = vec![json!({"name": "A0", "value": "xxxxxxxx"})];
        env.extend((1..41).map(double));
        let refused = env_of(json!({"name": "a", "env": env}), &ReferencedObjects::default()).unwrap_err();
        assert_eq!(refused, EnvError::TooLarge);
        let big =
            ConfigMap { data: Some([("k".to_owned(), "x".repeat(1 << 20))].into()), ..ConfigMap::default() };
        let objects = ReferencedObjects {
            config_maps: HashMap::from([("c".to_owned(), Arc::new(big))]),
            ..ReferencedObjects::default()
        };
        let often: Vec<Value> =
            (0..9).map(|n| json!({"prefix": format!("P{n}_"), "configMapRef": {"name": "c"}})).collect();
        assert_eq!(env_of(json!({"name": "a", "envFrom": often}), &objects).unwrap_err(), EnvError::TooLarge);
        let keys = ConfigMap {
            data: Some((0..100).map(|n| (n.to_string(), String::new())).collect()),
            ..ConfigMap::default()
        };
        let objects =
            ReferencedObjects { config_maps: HashMap::from([("c".to_owned(), Arc::new(keys))]), ..objects };
        let prefixed = json!([{"prefix": "P".repeat(1 << 20), "configMapRef": {"name": "c"}}]);
        assert_eq!(
            env_of(json!({"name": "a", "envFrom": prefixed}), &objects).unwrap_err(),
            EnvError::TooLarge
        );
    }

    #[test]
    fn expansion_takes_linear_time() {
        let start = test_support::cpu_time();
        let limit = ExpansionLimit::default();
        let lookups = Cell::new(0);
        let unclosed = "$(".repeat(500_000);
        assert!(expand(&unclosed, |_| None) == unclosed);
        assert!(test_support::cpu_time() - start < std::time::Duration::from_secs(2));
        let large = |_: &str| {
            lookups.set(lookups.get() + 1);
            Some("x".repeat(1 << 20))
        };
        expand(&"$(A)".repeat(1000), limit.apply(large));
        assert_eq!((lookups.get(), limit.check()), (5, Err(EnvError::TooLarge)));
    }

    #[test]
    fn errors_name_missing_sources() {
        let objects = ReferencedObjects {
            config_maps: HashMap::from([("c".to_owned(), Arc::new(ConfigMap::default()))]),
            ..ReferencedObjects::default()
        };
        let env = |source: Value| {
            env_of(json!({"name": "a", "env": [{"name": "X", "valueFrom": source}]}), &objects)
                .unwrap_err()
                .to_string()
        };
        assert_eq!(env(json!({"configMapKeyRef": {"name": "no", "key": "k"}})), "configmap \"no\" not found");
        assert_eq!(
            env(json!({"configMapKeyRef": {"name": "c", "key": "k"}})),
            "couldn't find key k in ConfigMap ns/c"
        );
        assert_eq!(env(json!({"secretKeyRef": {"name": "no", "key": "k"}})), "secret \"no\" not found");
        assert_eq!(env(json!({"fieldRef": {"fieldPath": "spec.x"}})), "unsupported fieldPath: spec.x");
    }

    #[test]
    fn variables_of_services() {
        let service = |ns: &str, name: &str, ip: &str| -> Arc<Service> {
            let mut service: Service =
                serde_json::from_value(json!({"metadata": {"namespace": ns, "name": name},
                "spec": {"clusterIP": ip, "ports": [{"name": "web-x", "port": 80, "protocol": "TCP"},
                    {"port": 53, "protocol": "UDP"}]}}))
                .unwrap();
            trim_service(&mut service);
            Arc::new(service)
        };
        let services = [
            service("default", "kubernetes", "10.96.0.1"),
            service("ns", "my-db", "10.96.0.2"),
            service("x", "y", "1.1.1.1"),
        ];
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"namespace": "ns"}, "spec": {"containers": []}}))
                .unwrap();
        let vars = service_variables(&pod, &services);
        assert_eq!(vars["MY_DB_SERVICE_HOST"], "10.96.0.2");
        assert_eq!(vars["MY_DB_SERVICE_PORT_WEB_X"], "80");
        assert_eq!(vars["MY_DB_PORT"], "tcp://10.96.0.2:80");
        assert_eq!(vars["MY_DB_PORT_53_UDP_PROTO"], "udp");
        assert_eq!(vars["KUBERNETES_SERVICE_HOST"], "10.96.0.1");
        assert!(!vars.contains_key("Y_SERVICE_HOST"));
        let mut alone = pod;
        alone.spec.as_mut().unwrap().enable_service_links = Some(false);
        let vars = service_variables(&alone, &services);
        assert!(vars.contains_key("KUBERNETES_SERVICE_HOST") && !vars.contains_key("MY_DB_SERVICE_HOST"));
    }

    #[test]
    fn a_missing_limit_is_that_of_the_pod_or_else_of_the_node() {
        let spec = json!({"resources": {"limits": {"memory": "64Mi"}}, "containers": [{"name": "a"}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        for (name, expected) in [("limits.memory", "67108864"), ("limits.cpu", "2")] {
            let selector = serde_json::from_value(json!({"containerName": "a", "resource": name})).unwrap();
            assert_eq!(resource(&pod, None, &node(), &selector).unwrap(), expected);
        }
    }
}
