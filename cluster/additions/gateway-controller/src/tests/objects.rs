//! A cluster that consists of YAML documents.

use crate::plan::{Cluster, Kind, Lookup, Plan, Snapshot, parse_certificate, plan};
use gateway::certificates::Certificate;
use k8s_openapi::{
    ByteString,
    api::{
        apps::v1::Deployment,
        core::v1::{ConfigMap, Namespace, Secret, Service},
        discovery::v1::EndpointSlice,
    },
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::HashMap, net::SocketAddr, sync::Arc};

const CLASSES: &str = "
{kind: GatewayClass, name: trireme, spec: {controllerName: trireme.io/gateway}}
{kind: IngressClass, name: trireme, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}, \
 spec: {controller: trireme.io/gateway}}";

#[derive(Clone)]
pub struct Objects(pub Vec<Value>);

impl Objects {
    /// Returns the classes of a new cluster, and these objects.
    pub fn new(text: &str) -> Self {
        Self(Vec::new()).with(CLASSES).with(text)
    }

    /// Adds objects in YAML's flow style, each beginning on a new line. Their metadata is at the top level, and the
    /// default namespace is `app`. Later objects are younger, and replace those of the same name.
    pub fn with(mut self, text: &str) -> Self {
        for document in format!("\n{text}").split("\n{kind:").skip(1) {
            self.add(serde_saphyr::from_str(&format!("{{kind:{document}")).unwrap());
        }
        self
    }

    pub fn add(&mut self, object: Value) {
        self.push(object);
        let new = self.0.pop().unwrap();
        let key = |object: &Value| key(object).map(str::to_owned);
        self.0.retain(|old| key(old) != key(&new));
        self.0.push(new);
    }

    /// Like [`Self::add`], for a new name.
    pub fn push(&mut self, mut object: Value) {
        let kind = object["kind"].as_str().unwrap().to_owned();
        let created = jiff::Timestamp::from_second(self.0.len() as i64).unwrap();
        let mut metadata = json!({"uid": format!("{kind}-{}", object["name"]), "creationTimestamp": created});
        if !kind.ends_with("Class") && kind != "Namespace" {
            metadata["namespace"] = "app".into();
        }
        for field in ["name", "namespace", "labels", "annotations"] {
            if let Some(value) = object.as_object_mut().unwrap().remove(field) {
                metadata[field] = value;
            }
        }
        object["metadata"] = metadata;
        self.0.push(object);
    }

    /// Adds a Service with port 80 and these endpoints.
    pub fn service(mut self, name: &str, protocol: &str, endpoints: &[SocketAddr]) -> Self {
        self.add(
            json!({"kind": "Service", "name": name, "spec": {"ports": [{"port": 80, "protocol": protocol}]}}),
        );
        for (index, endpoint) in endpoints.iter().enumerate() {
            self.add(json!({
                "kind": "EndpointSlice", "name": format!("{name}-{index}"), "addressType": "IPv4",
                "labels": {"kubernetes.io/service-name": name},
                "ports": [{"port": endpoint.port()}], "endpoints": [{"addresses": [endpoint.ip()]}],
            }));
        }
        self
    }

    /// Adds a Secret with a self-signed certificate, which is also its CA.
    pub fn certificate(mut self, namespace: &str, name: &str, host: &str) -> Self {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let [chain, key] =
            [made.cert.pem(), made.signing_key.serialize_pem()].map(|pem| ByteString(pem.into()));
        let data = json!({"tls.crt": chain, "ca.crt": chain, "tls.key": key});
        self.push(json!({"kind": "Secret", "namespace": namespace, "name": name, "data": data}));
        self
    }

    pub fn secret(mut self, name: &str, data: &[(&str, &str)]) -> Self {
        let data: Value =
            data.iter().map(|(key, text)| (*key, json!(ByteString(text.as_bytes().into())))).collect();
        self.add(json!({"kind": "Secret", "name": name, "data": data}));
        self
    }

    /// Gives the class a ConfigMap.
    pub fn settings(mut self, data: &[(&str, &str)]) -> Self {
        let data: Value = data.iter().copied().collect();
        self.add(json!({"kind": "ConfigMap", "namespace": "kube-system", "name": "settings", "data": data}));
        let class = self.0.iter_mut().find(|object| object["kind"] == "IngressClass").unwrap();
        class["spec"]["parameters"] = json!({"kind": "ConfigMap", "name": "settings"});
        self
    }

    pub fn and(mut self, objects: impl IntoIterator<Item = Value>) -> Self {
        objects.into_iter().for_each(|object| self.add(object));
        self
    }

    fn all<K: DeserializeOwned>(&self, kind: &str) -> impl Iterator<Item = (&Value, Arc<K>)> {
        let objects = self.0.iter().filter(move |object| object["kind"] == kind);
        objects.map(|object| (&object["metadata"], serde_json::from_value(object.clone()).unwrap()))
    }

    pub fn lookup(&self) -> Index<'_> {
        let mut index = HashMap::<_, Vec<_>>::new();
        for object in &self.0 {
            let ([kind, namespace, name], labels) = (key(object), &object["metadata"]["labels"]);
            let name = labels["kubernetes.io/service-name"].as_str().unwrap_or(name);
            index.entry([kind, namespace, name].join("/")).or_default().push(object);
        }
        Index(index)
    }

    pub fn snapshot(&self) -> Snapshot {
        let of_kind = |kind: Kind| (kind, self.all(kind.name()).map(|(_, object)| object).collect());
        Snapshot {
            ingress_classes: self.all("IngressClass").map(|(_, class)| class).collect(),
            ingresses: self.all("Ingress").map(|(_, ingress)| ingress).collect(),
            custom: Kind::all().map(of_kind).collect(),
            cluster: Cluster { networks: vec!["10.244.0.0/16".parse().unwrap()], ..Cluster::default() },
            now: jiff::Timestamp::now(),
            ..Snapshot::default()
        }
    }

    pub fn plan(&self) -> Plan {
        plan(&self.snapshot(), &self.lookup())
    }

    /// Returns `OBJECT REASON: MESSAGE` for each warning.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.plan().warnings.into_iter();
        warnings.map(|w| format!("{} {}: {}", w.object.name.unwrap(), w.reason, w.message)).collect()
    }
}

fn key(object: &Value) -> [&str; 3] {
    [&object["kind"], &object["metadata"]["namespace"], &object["metadata"]["name"]]
        .map(|text| text.as_str().unwrap_or(""))
}

/// Objects by `KIND/NAMESPACE/NAME`; slices by the name of their Service.
pub struct Index<'a>(HashMap<String, Vec<&'a Value>>);

impl Index<'_> {
    fn all<K: DeserializeOwned>(&self, kind: &str, namespace: &str, name: &str) -> Vec<Arc<K>> {
        let objects = self.0.get(&format!("{kind}/{namespace}/{name}")).into_iter().flatten();
        objects.map(|object| Arc::new(K::deserialize(*object).unwrap())).collect()
    }

    fn get<K: DeserializeOwned>(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.all(kind, namespace, name).pop()
    }
}

impl Lookup for Index<'_> {
    fn certificate(&self, secret: &Secret) -> Result<Arc<Certificate>, String> {
        parse_certificate(secret)
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.get("Namespace", "", name)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.get("Service", namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.all("EndpointSlice", namespace, service)
    }

    fn deployment(&self, namespace: &str, name: &str) -> Option<Arc<Deployment>> {
        self.get("Deployment", namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.get("Secret", namespace, name)
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<Arc<ConfigMap>> {
        self.get("ConfigMap", namespace, name)
    }
}

/// Returns an Ingress with one path. Names of annotations without a prefix are those of ingress-nginx.
pub fn ingress(
    name: &str,
    host: &str,
    (kind, path): (&str, &str),
    service: &str,
    annotations: &[(&str, &str)],
) -> Value {
    let key = |name: &str| {
        if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") }
    };
    let annotations: Value = annotations.iter().map(|(name, value)| (key(name), *value)).collect();
    let path = json!({"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": {"number": 80}}}});
    let spec = json!({"rules": [{"host": host, "http": {"paths": [path]}}]});
    json!({"kind": "Ingress", "name": name, "annotations": annotations, "spec": spec})
}

/// Returns an Ingress for all paths of a host, with the backend `a`.
pub fn site(name: &str, annotations: &[(&str, &str)]) -> Value {
    ingress(name, &format!("{name}.test"), ("Prefix", "/"), "a", annotations)
}

/// Sets a field, given as a JSON pointer whose parent exists.
pub fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    let (parent, field) = pointer.rsplit_once('/').unwrap();
    object.pointer_mut(parent).unwrap()[field] = value;
    object
}
