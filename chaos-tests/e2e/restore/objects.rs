//! Objects of the cluster, through the API and a given kubeconfig.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::kube;
use serde_json::{Value, json};

/// Kinds that servers write all the time.
const VOLATILE: [&str; 2] = ["leases", "events"];
/// ConfigMaps of the servers themselves: the record of backups, and a report of each server.
const OF_SERVERS: [&str; 2] = [backup::record::CONFIG_MAP, "trireme-server-"];
/// Incompressible data of one Secret. Together they exceed the size of one part of an S3 object.
const SECRET_BYTES: usize = 700_000;
const SECRETS: usize = 16;

/// Returns a client with the credentials of a kubeconfig.
pub fn connect(kubeconfig: &str) -> kube::Client {
    let config: Value = serde_saphyr::from_str(kubeconfig).expect("a kubeconfig");
    let cluster = &config["clusters"][0]["cluster"];
    let user = &config["users"][0]["user"];
    let decoded = |value: &Value| {
        let bytes = STANDARD.decode(value.as_str().expect("text")).expect("base64");
        String::from_utf8(bytes).expect("PEM")
    };
    let endpoints = client::Endpoints {
        urls: vec![cluster["server"].as_str().expect("a URL").to_owned()],
        ca_pem: decoded(&cluster["certificate-authority-data"]),
        identity: Some((decoded(&user["client-certificate-data"]), decoded(&user["client-key-data"]).into())),
        token: None,
        ..Default::default()
    };
    client::connect(endpoints).expect("valid credentials")
}

async fn get(client: &kube::Client, path: &str) -> Value {
    let request = http::Request::get(path).body(Vec::new()).expect("a request");
    client.request(request).await.unwrap_or_else(|error| panic!("{path}: {error}"))
}

async fn post(client: &kube::Client, path: &str, object: &Value) {
    let request = http::Request::post(path).header("content-type", "application/json");
    let request = request.body(serde_json::to_vec(object).expect("JSON")).expect("a request");
    let created: kube::Result<Value> = client.request(request).await;
    created.unwrap_or_else(|error| panic!("{path}: {error}"));
}

/// Creates Secrets, and a ConfigMap.
pub async fn create(client: &kube::Client) {
    for i in 0..SECRETS {
        let data: Vec<u8> = (0..SECRET_BYTES).map(|_| rand::random()).collect();
        let name = json!({"name": format!("secret-{i}")});
        let secret = json!({"metadata": name, "data": {"key": STANDARD.encode(data)}});
        post(client, "/api/v1/namespaces/default/secrets", &secret).await;
    }
    let map = json!({"metadata": {"name": "kept"}, "data": {"a": "1"}});
    post(client, "/api/v1/namespaces/default/configmaps", &map).await;
}

/// Returns all objects by path, except those that change without users.
pub async fn all(client: &kube::Client) -> BTreeMap<String, Value> {
    let mut groups = vec!["/api/v1".to_owned()];
    for group in get(client, "/apis").await["groups"].as_array().expect("groups") {
        let version = group["preferredVersion"]["groupVersion"].as_str().expect("a version");
        groups.push(format!("/apis/{version}"));
    }
    let mut objects = BTreeMap::new();
    for group in groups {
        for resource in get(client, &group).await["resources"].as_array().expect("resources") {
            let name = resource["name"].as_str().expect("a name");
            let can_list = resource["verbs"].as_array().expect("verbs").contains(&json!("list"));
            if !can_list || VOLATILE.contains(&name) {
                continue;
            }
            let list = get(client, &format!("{group}/{name}")).await;
            for object in list["items"].as_array().expect("items") {
                let [namespace, object_name] =
                    ["namespace", "name"].map(|field| object["metadata"][field].as_str());
                let namespace = namespace.unwrap_or_default();
                let object_name = object_name.expect("a name");
                if !OF_SERVERS.iter().any(|name| object_name.starts_with(name)) {
                    objects.insert(format!("{group}/{name}/{namespace}/{object_name}"), object.clone());
                }
            }
        }
    }
    objects
}
