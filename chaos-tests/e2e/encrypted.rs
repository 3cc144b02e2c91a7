//! A single server that encrypts all resources. Dropping it kills it with SIGKILL.

use std::path::Path;

use serde_json::json;
use test_support::wait::{check, until};

use crate::passive::connect;
use crate::restore::server::Host;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const RANGE: &str = "--service-cidr=10.43.0.0/16";

pub fn run() {
    let dir = tempfile::tempdir().expect("a directory");
    let host = Host::new(dir.path(), Vec::new());
    let file = dir.path().join("encryption.json");
    let option = format!("--encryption-provider-config={}", file.display());
    write_keys(&file, &["a"]);
    let process = host.start(&[&option, RANGE]);
    check_new_service(&host, "first");
    drop(process);

    // The server must decrypt the range of Services, and create a key before its controllers can lead.
    write_keys(&file, &["b", "a"]);
    let process = host.start(&[&option]);
    check_new_service(&host, "second");
    drop(process);

    // The server cannot read the roles of its controllers until the keys are back.
    write_keys(&file, &["c"]);
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| host.start(&[&option, RANGE]));
        until("the missing keys are reported", || {
            let status =
                host.command(&["admin", "encryption", "status"]).unwrap_or_else(|error| error.to_string());
            check(status, |status| status.contains("cannot be used on this server"))
        });
        write_keys(&file, &["c", "b", "a"]);
        let _process = starting.join().expect("the server starts");
        check_new_service(&host, "third");
    });
}

fn write_keys(file: &Path, names: &[&str]) {
    let keys = Vec::from_iter(names.iter().map(|name| json!({"name": name, "secret": name.repeat(32)})));
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["*.*"], "providers": [{"aesgcm": {"keys": keys}}]}],
    });
    std::fs::write(file, configuration.to_string()).expect("a file");
}

/// Checks that a new Service gets an address of the range, and Endpoints from the controllers.
fn check_new_service(host: &Host, name: &str) {
    let api = connect(host);
    let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    let service = until("a Service", || {
        let created = api.create(SERVICES, &service);
        api.get(&format!("{SERVICES}/{name}")).map_err(|error| created.err().unwrap_or(error))
    });
    assert!(faults::api::text(&service, "/spec/clusterIP").starts_with("10.43."), "{service}");
    until("the controllers run", || api.get(&format!("/api/v1/namespaces/default/endpoints/{name}")));
}
