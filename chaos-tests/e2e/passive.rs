//! Two active servers and a passive one, on the loopback address. Dropping a server kills it with SIGKILL.

use std::path::Path;

use faults::Api;
use faults::api::status_code;
use serde_json::{Value, json};
use test_support::wait::{check, until};

use crate::cluster::support::local::{program, text};
use crate::restore::server::Host;

const ACCOUNT: &str = "/api/v1/namespaces/shop/serviceaccounts/default";
/// Each server sets it, so that none takes over another value.
const RETENTION: &str = "--backup-retention=12";

pub fn run() {
    let dir = tempfile::tempdir().expect("a directory");
    let [first, second, passive] = ["s1", "s2", "s3"].map(|name| {
        let mut host = Host::new(&dir.path().join(name), Vec::new());
        std::fs::create_dir(&host.dir).expect("a directory");
        host.name = name;
        host
    });
    let first_process = first.start(&[RETENTION]);
    let token =
        until("a token", || first.command(&["admin", "token", "create", "--role=server", "--reusable"]));
    let url = first.url();
    let second_process = second.start(&["--join", &url, "--token", token.trim(), RETENTION]);
    let manifests = passive.dir.join("manifests");
    write_manifest(&manifests, "ignored");
    let manifests = format!("--manifests-dir={}", manifests.display());
    let _passive_process =
        passive.start(&["--join", &url, "--token", token.trim(), "--passive", &manifests, RETENTION]);
    wait_for_state(&passive, "passive");
    assert_eq!(access(&passive).server, url);
    until("the passive server is registered", || {
        let servers = connect(&second).get("/trireme/v1/servers").unwrap_or_default();
        check(servers, |servers| servers[1]["passive"] == false && servers[2]["passive"] == true)
    });

    let healthy = [
        "server/s1",
        "server/s3",
        "disk/s2",
        "certificate/s3",
        "certificate/cluster-ca",
        "certificate/rotation",
        "leader/kube-controller-manager",
        "leader/kube-scheduler",
    ];
    wait_for_verdicts(&second, &healthy, "healthy", "");

    drop(first_process);
    wait_for_state(&second, "leader");
    let status =
        wait_for_verdicts(&second, &["server/s1"], "broken", "the next failure of a server ends the quorum");
    assert_eq!(status["processes"][0]["state"], "unreachable", "{status}");
    let api = connect(&second);
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    until("a write", || match api.create("/api/v1/namespaces", &namespace) {
        Err(error) if status_code(&error) == Some(409) => Ok(()),
        result => result,
    });
    let account = until("the controllers run", || api.get(ACCOUNT));
    for name in ["kube-controller-manager", "kube-scheduler"] {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}");
        until("the second server has the lease", || {
            check(api.get(&path).unwrap_or_default(), |lease| {
                faults::api::text(lease, "/spec/holderIdentity").starts_with("s2_")
            })
        });
    }

    // Only the passive server has the account, so it must win the election.
    drop(second_process);
    let _first_process = first.start(&["--backup-retention=3"]);
    wait_for_state(&first, "leader");
    wait_for_state(&passive, "passive");
    wait_for_verdicts(&first, &["server/s1"], "broken", "backupRetention is 3, but the default on s3");
    let found = until("the account is read", || connect(&first).get(ACCOUNT));
    assert_eq!(found["metadata"]["uid"], account["metadata"]["uid"]);

    write_manifest(&first.data_dir().join("manifests"), "applied");
    let api = connect(&first);
    until("an active server applies manifests", || api.get("/api/v1/namespaces/applied"));
    jobs_run_once(&api, &first.data_dir().join("manifests"));
    assert_eq!(api.get("/api/v1/namespaces/ignored").err().as_ref().and_then(status_code), Some(404));
}

/// A Job runs once for each version of its file. The ConfigMap after it shows that the file was applied again.
fn jobs_run_once(api: &Api, dir: &Path) {
    const JOB: &str = "/apis/batch/v1/namespaces/shop/jobs/migrate";
    const MARKER: &str = "/api/v1/namespaces/shop/configmaps/marker";
    let write = |image: &str| {
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": image}]});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "migrate", "namespace": "shop"},
            "spec": {"template": {"spec": pod}}});
        let marker = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "marker", "namespace": "shop"},
            "data": {"image": image}});
        std::fs::write(dir.join("job.yaml"), format!("{job}\n---\n{marker}")).expect("a file");
        until("the file is applied", || {
            check(api.get(MARKER).unwrap_or_default(), |map| map["data"]["image"] == image)
        });
    };
    for image in ["first", "second"] {
        write(image);
        until("the Job of this version exists", || {
            check(api.get(JOB).unwrap_or_default(), |job| {
                job["spec"]["template"]["spec"]["containers"][0]["image"] == image
                    && faults::api::items(job, "/metadata/finalizers").is_empty()
            })
        });
    }
    let reported = |text: &str| {
        until(text, || {
            check(api.get("/trireme/v1/reports/manifests").unwrap_or_default(), |all| {
                all.to_string().contains(text)
            })
        })
    };
    let valid = std::fs::read_to_string(dir.join("job.yaml")).expect("a file");
    let uid = api.get(JOB).expect("the Job")["metadata"]["uid"].clone();
    for (from, to) in [("Never", "Sometimes"), ("restartPolicy", "restartPolice")] {
        std::fs::write(dir.join("job.yaml"), valid.replace(from, to)).expect("a file");
        reported(to);
        let job = api.get(JOB).expect("an invalid file leaves the Job alone");
        assert!(job["metadata"]["uid"] == uid && job["metadata"]["deletionTimestamp"].is_null(), "{job}");
    }
    std::fs::write(dir.join("job.yaml"), &valid).expect("a file");
    until("the mended file has run", || {
        check(api.get(JOB).unwrap_or_default(), |job| {
            job["metadata"]["uid"].is_string()
                && job["metadata"]["uid"] != uid
                && job["metadata"]["finalizers"].is_null()
        })
    });
    let rival =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "marker", "namespace": "shop"}});
    std::fs::write(dir.join("rival.yaml"), rival.to_string()).expect("a file");
    reported("ConfigMap/shop/marker with other content");
    std::fs::remove_file(dir.join("rival.yaml")).expect("removed");
    write_manifest(dir, "without-rival");
    until("the directory was read again", || api.get("/api/v1/namespaces/without-rival"));
    // As its TTL would.
    api.delete(JOB).expect("deleted");
    let status = || api.get(JOB).err().as_ref().and_then(status_code);
    until("the Job is gone", || check(status(), |code| *code == Some(404)));
    api.delete(MARKER).expect("deleted");
    // A shell empties the file before it is written again.
    std::fs::write(dir.join("job.yaml"), "").expect("a file");
    write_manifest(dir, "later");
    until("the empty file has been read", || api.get("/api/v1/namespaces/later"));
    write("second");
    assert_eq!(status(), Some(404));
}

fn write_manifest(dir: &Path, namespace: &str) {
    let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    std::fs::create_dir_all(dir).expect("a directory");
    std::fs::write(dir.join(format!("{namespace}.json")), object.to_string()).expect("a file");
}

/// Waits until parts have a verdict and a state, as a workstation with only a kubeconfig sees them. Returns that status.
fn wait_for_verdicts(host: &Host, parts: &[&str], verdict: &str, state: &str) -> Value {
    until(&format!("{parts:?} are {verdict}"), || {
        let kubeconfig = host.data_dir().join("admin.kubeconfig");
        let output = program()
            .args(["status", "-o", "json", "--kubeconfig"])
            .arg(kubeconfig)
            .output()
            .expect("it runs");
        let status = serde_json::from_slice::<Value>(&output.stdout).map_err(|_| text(&output))?[0].take();
        check(status, |status| {
            let objects = faults::api::items(status, "/verdict/objects");
            parts.iter().all(|part| {
                objects.iter().any(|object| {
                    let [kind, name, found] =
                        ["/kind", "/name", "/state"].map(|field| faults::api::text(object, field));
                    format!("{kind}/{name}") == *part && object["verdict"] == verdict && found.contains(state)
                })
            })
        })
    })
}

fn wait_for_state(host: &Host, state: &str) {
    until(&format!("{} has the state {state}", host.name), || {
        let table = host.command(&["status"]).unwrap_or_else(|error| error.to_string());
        check(table, |table| {
            table.lines().any(|row| {
                row.trim_start().starts_with(host.name) && row.split_whitespace().any(|cell| cell == state)
            })
        })
    });
}

fn access(host: &Host) -> pki::Access {
    pki::Access::read(&host.data_dir().join("admin.kubeconfig")).expect("a kubeconfig")
}

pub fn connect(host: &Host) -> Api {
    let access = access(host);
    let endpoints = client::Endpoints {
        urls: vec![host.url()],
        ca_pem: access.ca_pem.expect("a CA"),
        identity: access.client,
        ..Default::default()
    };
    Api::new(None, move || Ok(endpoints.clone())).expect("a client")
}
