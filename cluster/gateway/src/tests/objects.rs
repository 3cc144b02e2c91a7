//! A cluster that consists of YAML documents.

use crate::plan::{Kind, Lookup, Plan, Snapshot, plan};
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
use std::{net::SocketAddr, sync::Arc};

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

    pub fn add(&mut self, mut object: Value) {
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
        let key = |metadata: &Value| (metadata["namespace"].clone(), metadata["name"].clone());
        self.0.retain(|old| old["kind"] != kind || key(&old["metadata"]) != key(&metadata));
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
        self.add(json!({"kind": "Secret", "namespace": namespace, "name": name, "data": data}));
        self
    }

    fn all<K: DeserializeOwned>(&self, kind: &str) -> impl Iterator<Item = (&Value, Arc<K>)> {
        let objects = self.0.iter().filter(move |object| object["kind"] == kind);
        objects.map(|object| (&object["metadata"], serde_json::from_value(object.clone()).unwrap()))
    }

    fn get<K: DeserializeOwned>(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<K>> {
        let is_wanted =
            |meta: &Value| meta["namespace"].as_str().unwrap_or("") == namespace && meta["name"] == name;
        self.all(kind).find(|(metadata, _)| is_wanted(metadata)).map(|(_, object)| object)
    }

    pub fn snapshot(&self) -> Snapshot {
        let of_kind = |kind: Kind| (kind, self.all(kind.name()).map(|(_, object)| object).collect());
        Snapshot {
            ingress_classes: self.all("IngressClass").map(|(_, class)| class).collect(),
            ingresses: self.all("Ingress").map(|(_, ingress)| ingress).collect(),
            custom: Kind::all().map(of_kind).collect(),
            now: jiff::Timestamp::now(),
            ..Snapshot::default()
        }
    }

    pub fn plan(&self) -> Plan {
        plan(&self.snapshot(), self)
    }
}

impl Lookup for Objects {
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.get("Namespace", "", name)
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.get("Service", namespace, name)
    }

    fn slices(&self, _: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        let slices = self.all("EndpointSlice");
        slices
            .filter(|(metadata, _)| metadata["labels"]["kubernetes.io/service-name"] == service)
            .map(|s| s.1)
            .collect()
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
