//! The example with a volume and an Ingress, and the checks that all machines must pass.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;
use test_support::wait;

use super::checks::Checks;
use super::installer::SET_PATH;
use crate::machine::node::{NAME, Node};
use crate::machine::pods::{IDLE, Pod, claim, pod};
use crate::machine::qemu::Machine;

const GREETING: &str = "Rowed by three.";

/// Changes to the example. It gets a volume, and takes less of the emulated CPU.
const CHANGES: &[(&str, &str)] = &[
    ("replicas: 3", "replicas: 1"),
    ("periodSeconds: 1", "periodSeconds: 5"),
    ("Probe:\n", "Probe:\n            timeoutSeconds: 30\n"),
    ("volumeMounts:\n", "volumeMounts:\n            - {name: data, mountPath: /data}\n"),
    ("volumes:\n", "volumes:\n        - {name: data, persistentVolumeClaim: {claimName: data}}\n"),
];

/// Waits for the node, and imports the image of the tests' pods.
pub fn connect(machine: Machine) -> Node {
    machine.until("test -s /var/lib/trireme/server/admin.kubeconfig");
    let node = Node::connect(machine);
    node.k_until(&format!("get node {NAME}"), " Ready ");
    node.machine.sh(&format!("{SET_PATH}; umask 022; sh busybox.sh 1"));
    node.k_until("get serviceaccounts", "default");
    node
}

/// Starts the example and the pod `visitor`, which does not run as root. Writes to the volume, and checks all.
pub fn start(node: &Node, checks: &Checks) {
    let mut example = node.machine.sh("cat release/examples/hello.yaml");
    for (old, new) in CHANGES {
        assert!(example.contains(old), "the example lacks {old:?}");
        example = example.replace(old, new);
    }
    node.create_from(&example);
    let mut data = claim("data", "local-path");
    data["metadata"]["namespace"] = json!("hello");
    let visitor = pod("visitor", IDLE)
        .with("securityContext", json!({"runAsUser": 1000}))
        .with("resources", json!({"limits": {"memory": "64Mi"}}));
    node.create(&[data, visitor]);
    node.k("-n hello create ingress hello --rule hello.example/*=hello:80");
    node.k_until("-n kube-system scale deployment trireme-ingress --replicas=1", "scaled");
    node.k_until("-n hello get deployment hello", "1/1");
    // Only spaces separate the arguments of kubectl.
    node.k("-n hello exec deployment/hello -- sh -c cat\t/etc/hello/greeting\t>/data/kept");
    check(node, checks);
    checks.run("trireme check tries mounts and DNS with success", || {
        let report = node.machine.sh(&format!("{SET_PATH}; trireme check"));
        for trial in ["shared mounts", "pod DNS"] {
            assert!(report.lines().any(|line| line.starts_with("ok") && line.contains(trial)), "{report}");
        }
    });
}

pub fn check(node: &Node, checks: &Checks) {
    checks.run("the volume has its file", || {
        node.k_until("-n hello exec deployment/hello -- cat /data/kept", GREETING)
    });
    if checks.run("a pod runs without root", || node.exec_until("visitor", "true")) {
        check_container(node, checks);
    }
    check_network(node, checks);
    checks.run("the node is ready, and reports no problem", || {
        let get = format!(r#"get node {NAME} -o jsonpath={{.status.conditions[?(@.status=="True")].type}}"#);
        wait::until_emulated("no condition reports a problem", || {
            wait::check(node.try_k(&get)?, |types| types.contains("Ready") && !types.contains("Problem"))
        })
    });
}

fn check_container(node: &Node, checks: &Checks) {
    checks.run("processes signal each other", || {
        node.exec("visitor", "sleep 100 >/dev/null 2>&1 & kill $!; kill -CONT 1")
    });
    checks.run("the memory limit is set", || {
        assert_eq!(node.exec("visitor", "cat /sys/fs/cgroup/memory.max"), "67108864");
    });
    checks.run("disk I/O is counted", || node.exec("visitor", "test -e /sys/fs/cgroup/io.stat"));
    checks.run("containers can open many files", || {
        let limit = node.exec("visitor", "ulimit -n");
        assert!(limit.parse::<u64>().is_ok_and(|limit| limit >= 65_536), "{limit}");
    });
}

pub fn check_network(node: &Node, checks: &Checks) {
    checks.run("a pod reaches a Service by its name", || {
        let fetch = "timeout 10 wget -qO- http://hello.hello/config/greeting";
        assert_eq!(node.exec_until("visitor", fetch), GREETING);
    });
    checks.run("the Ingress answers another machine", || {
        wait::until_emulated("the Ingress answers", || {
            let response = fetch_from_outside(&node.machine).map_err(|error| error.to_string())?;
            wait::check(response, |response| response.contains(GREETING))
        })
    });
}

fn fetch_from_outside(machine: &Machine) -> io::Result<String> {
    let mut stream = TcpStream::connect(machine.http)?;
    stream.set_read_timeout(Some(Duration::from_secs(15)))?;
    stream.write_all(b"GET /config/greeting HTTP/1.1\r\nHost: hello.example\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Reboots a machine that has passed all checks, and repeats them.
pub fn reboot(node: &Node, checks: &Checks) {
    checks.require_all();
    node.machine.shut_down();
    boot(node, checks);
}

/// Starts the machine. The application must serve again without a command.
pub fn boot(node: &Node, checks: &Checks) {
    node.machine.boot();
    checks.run("the server starts at a boot", || {
        wait::until_emulated("the server is ready", || {
            // The server replaces a kubeconfig that is not valid by its clock.
            node.fetch_kubeconfig();
            node.try_k("--request-timeout=20s get --raw /readyz")
        })
    });
    checks.require_all();
    check(node, checks);
    checks.require_all();
}
