//! A single server that encrypts all resources. Dropping it kills it with SIGKILL.

use serde_json::json;
use test_support::wait::until;

use crate::passive::connect;
use crate::restore::server::Host;

const SERVICES: &str = "/api/v1/namespaces/default/services";

/// Restarts it with a new key in front, and without the option for its range of Services.
pub fn run() {
    let dir = tempfile::tempdir().expect("a directory");
    let host = Host::new(dir.path(), Vec::new());
    let file = dir.path().join("encryption.json");
    let option = format!("--encryption-provider-config={}", file.display());
    let mut keys = Vec::new();
    for (name, options) in [("a", &[&option, "--service-cidr=10.43.0.0/16"][..]), ("b", &[&option])] {
        keys.insert(0, json!({"name": name, "secret": name.repeat(32)}));
        let configuration = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["*.*"], "providers": [{"aesgcm": {"keys": keys}}]}],
        });
        std::fs::write(&file, configuration.to_string()).expect("a file");
        let _process = host.start(options);
        let api = connect(&host);
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
        let service =
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
        let service = until("a Service", || {
            let created = api.create(SERVICES, &service);
            api.get(&format!("{SERVICES}/{name}")).map_err(|error| created.err().unwrap_or(error))
        });
        assert!(faults::api::text(&service, "/spec/clusterIP").starts_with("10.43."), "{service}");
        until("the controllers run", || api.get(&format!("/api/v1/namespaces/default/endpoints/{name}")));
    }
}
