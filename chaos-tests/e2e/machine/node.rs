//! The cluster of one machine, as its user sees it: through kubectl.

use std::io::{Seek, Write};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use test_support::wait;

use super::qemu::{self, Machine, succeeded};
use crate::cluster::support::tools;

pub const NAME: &str = "m1";

/// A machine with a server and its agent.
pub struct Node {
    pub machine: Machine,
}

impl Node {
    /// Fetches the administrator's kubeconfig.
    pub fn connect(machine: Machine) -> Node {
        let node = Node { machine };
        node.fetch_kubeconfig();
        node
    }

    pub fn fetch_kubeconfig(&self) {
        let kubeconfig = self.machine.sh("cat /var/lib/trireme/server/admin.kubeconfig");
        std::fs::write(self.machine.path("kubeconfig"), kubeconfig).expect("a file");
    }

    fn kubectl(&self) -> Command {
        let mut kubectl = Command::new(tools::kubectl());
        kubectl.arg("--kubeconfig").arg(self.machine.path("kubeconfig"));
        kubectl.arg(format!("--server=https://{}", self.machine.api));
        // With a wrong clock, the server issues certificates that are not valid by the clock of this machine.
        kubectl.args((self.machine.clock != "utc").then_some("--insecure-skip-tls-verify"));
        kubectl.env("HOME", self.machine.path("home")).stdin(Stdio::null());
        kubectl
    }

    /// Runs kubectl with the words of `line`.
    pub fn try_k(&self, line: &str) -> Result<String, String> {
        qemu::output(self.kubectl().args(line.split(' '))).map_err(|text| format!("kubectl {line}\n{text}"))
    }

    #[track_caller]
    pub fn k(&self, line: &str) -> String {
        succeeded(self.try_k(line))
    }

    /// Repeats a kubectl command until its output contains `part`, and returns that output.
    #[track_caller]
    pub fn k_until(&self, line: &str, part: &str) -> String {
        let attempt = || wait::check(self.try_k(line)?, |output| output.contains(part));
        wait::until_emulated(&format!("`kubectl {line}` prints {part:?}"), attempt)
    }

    #[track_caller]
    pub fn create(&self, objects: &[Value]) {
        self.create_from(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
    }

    #[track_caller]
    pub fn create_from(&self, manifest: &str) {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(manifest.as_bytes()).and_then(|()| file.rewind()).expect("a writable file");
        // The server validates. kubectl would download the OpenAPI documents for it.
        succeeded(qemu::output(self.kubectl().args(["create", "--validate=false", "-f", "-"]).stdin(file)));
    }

    /// Creates objects, and waits until the pods among them are ready.
    #[track_caller]
    pub fn start(&self, objects: &[Value]) {
        self.create(objects);
        for pod in objects.iter().filter(|object| object["kind"] == "Pod") {
            let name = pod["metadata"]["name"].as_str().expect("a name");
            self.k_until(
                &format!("get pod {name} -o jsonpath={{.status.containerStatuses}}"),
                r#""ready":true"#,
            );
        }
    }

    /// Runs a pod to its end. Returns its log, and the reason of its container's termination.
    #[track_caller]
    pub fn complete(&self, mut pod: Value) -> (String, String) {
        pod["spec"]["restartPolicy"] = json!("Never");
        let name = pod["metadata"]["name"].as_str().expect("a name").to_owned();
        self.create(&[pod]);
        let get =
            |path: &str| format!("get pod {name} -o jsonpath={{.status.containerStatuses[0].state{path}}}");
        self.k_until(&get(""), "terminated");
        (self.k(&format!("logs {name}")), self.k(&get(".terminated.reason")))
    }

    /// Runs a shell script in a pod. Returns both output streams; as an error if it fails.
    pub fn try_exec(&self, pod: &str, script: &str) -> Result<String, String> {
        qemu::output(self.kubectl().args(["exec", pod, "--", "sh", "-ec", &format!("exec 2>&1\n{script}")]))
    }

    #[track_caller]
    pub fn exec(&self, pod: &str, script: &str) -> String {
        succeeded(self.try_exec(pod, script).map_err(|text| format!("{pod}# {script}\n{text}")))
    }

    /// Repeats a script in a pod until it succeeds.
    #[track_caller]
    pub fn exec_until(&self, pod: &str, script: &str) -> String {
        wait::until_emulated(&format!("{pod}# {script}"), || self.try_exec(pod, script))
    }

    /// Runs a script in a pod that must fail with `reason` in its output.
    #[track_caller]
    pub fn refuses(&self, pod: &str, script: &str, reason: &str) {
        let result = self.try_exec(pod, script);
        let is_refused = result.as_ref().is_err_and(|output| output.contains(reason));
        assert!(is_refused, "{pod}# {script}\n{result:?}\nexpected: {reason}");
    }

    /// Waits for an event of a pod with this reason. Returns the messages of such events.
    #[track_caller]
    pub fn event(&self, pod: &str, reason: &str) -> String {
        let selector = format!("involvedObject.name={pod},reason={reason}");
        self.k_until(&format!("get events --field-selector={selector} --no-headers"), reason)
    }

    /// Returns a document of the node's API, such as `stats/summary`, when it contains `part`.
    #[track_caller]
    pub fn report(&self, path: &str, part: &str) -> String {
        self.k_until(&format!("get --raw /api/v1/nodes/{NAME}/proxy/{path}"), part)
    }

    /// Waits until the pod `client` reaches the Service `web` by its name.
    #[track_caller]
    pub fn wait_until_served(&self) {
        assert_eq!(self.exec_until("client", "timeout 10 wget -qO- http://web/"), "web");
    }

    /// Returns the IDs of the containers of `client` and `web`.
    pub fn containers(&self) -> String {
        self.k("get pods client web -o jsonpath={.items[*].status.containerStatuses[0].containerID}")
    }

    /// Writes the agent's configuration file, and restarts the server, which restarts the agent.
    pub fn restart_with(&self, configuration: &str) {
        let find_agent = "pgrep -f 'trireme agen[t] '";
        let agent = self.machine.sh(find_agent);
        self.machine.sh(&format!(
            "echo '{configuration}' >/etc/trireme/agent.yaml; systemctl restart trireme-server"
        ));
        self.machine.until(&format!("test ! -e /proc/{agent}; {find_agent}"));
        self.wait_until_served();
    }
}

/// After a failure, prints the pods and their warnings.
impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for line in ["get pods -A -o wide", "get events -A --field-selector=type=Warning"] {
                let output = self.try_k(&format!("--request-timeout=20s {line}"));
                println!("--- {line}\n{}", output.unwrap_or_else(|error| error));
            }
        }
    }
}
