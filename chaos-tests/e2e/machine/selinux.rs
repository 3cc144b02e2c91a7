//! SELinux with Debian 12's `selinux-policy-default`, enforcing. That policy has no container types of its own.

use serde_json::{Value, json};

use super::node::{NAME, Node};
use super::pods::{IDLE, Pod, pod, service, with_persistent_volume};

const CONFINED: &str = "system_u:system_r:trireme_container_t:";
const FILE: &str = "system_u:object_r:trireme_container_file_t:";
const DENIED: &str = "Permission denied";

/// Loads the policy with Trireme's module, which `matrix/traits.sh` has compiled. It stays loaded.
pub fn confinement(node: &Node) {
    assert_eq!(node.machine.sh("cat /sys/fs/selinux/enforce"), "1");
    reports(node, "containers are not confined", "NoContainerPolicy");
    node.start(&[pod("se-old", IDLE)]);
    let unconfined = context(node, "se-old");
    node.machine.sh("cp /root/policy/* /etc/selinux/default/policy/; load_policy");

    let level = ordinary_pod(node);
    reports(node, "as trireme_container_t", "ContainerPolicyLoaded");
    separation(node, &level);
    options(node, &level);
    assert_eq!(restarted_context(node, "se-old"), unconfined);
    assert_eq!(restarted_context(node, "se-web"), format!("{CONFINED}{level}"));
    node.k("delete pods se-old se-web se-other se-same se-privileged se-spc se-unknown");
    node.k("delete service/se-web pvc/se-web pv/se-web");
}

fn reports(node: &Node, finding: &str, reason: &str) {
    let findings = node.machine.try_sh("trireme check").unwrap_or_else(|output| output);
    assert!(findings.contains(finding), "{findings}");
    node.k_until(&format!("get node {NAME} -o jsonpath={{.status.conditions}}"), reason);
}

/// Returns the context of a pod's first process, which must also be that of `kubectl exec`.
fn context(node: &Node, pod: &str) -> String {
    let both = node.exec_until(pod, "cat /proc/1/attr/current /proc/self/attr/current");
    let both: Vec<&str> = both.split(['\0', '\n']).filter(|part| !part.is_empty()).collect();
    assert_eq!(both[0], both[1]);
    both[0].to_owned()
}

fn restarted_context(node: &Node, pod: &str) -> String {
    // The command may be killed with its container.
    let _killed = node.try_exec(pod, "kill 1");
    node.k_until(&format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].restartCount}}"), "1");
    context(node, pod)
}

/// Starts a pod with probes, logs and volumes. Returns its level.
fn ordinary_pod(node: &Node) -> String {
    node.machine.sh("mkdir -p /srv/se-data /srv/se-host; echo data >/srv/se-data/index.html; echo host >/srv/se-host/file");
    let [volume, claim, _] = with_persistent_volume("se-web", json!({"local": {"path": "/srv/se-data"}}));
    let web = pod("se-web", &format!("echo started >/dev/stdout; httpd -h /data; {IDLE}"))
        .with_claim("se-web")
        .with_volume("disk", json!({"emptyDir": {}}))
        .with_volume("memory", json!({"emptyDir": {"medium": "Memory"}}))
        .with("securityContext", json!({"allowPrivilegeEscalation": false}))
        .with("readinessProbe", json!({"exec": {"command": ["grep", "-q", CONFINED, "/proc/self/attr/current"]}, "timeoutSeconds": 60}));
    node.start(&[volume, claim, web, service("se-web", json!({"port": 80}))]);
    node.k_until("logs se-web", "started");
    node.exec(
        "se-web",
        "touch /new /data/new /disk/new /memory/new /dev/shm/new /dev/mqueue/new /dev/termination-log",
    );
    node.exec(
        "se-web",
        "cat /etc/hosts /var/run/secrets/kubernetes.io/serviceaccount/namespace /sys/fs/cgroup/cpu.max",
    );
    let context = context(node, "se-web");
    let level = context.strip_prefix(CONFINED).unwrap_or_else(|| panic!("not confined: {context}"));
    assert_eq!(node.machine.sh("stat -c %C /srv/se-data/index.html"), format!("{FILE}{level}"));
    level.to_owned()
}

/// Returns a pod that mounts the volume of `se-web` and a directory of the machine as hostPath.
fn visitor(name: &str, context: Value) -> Value {
    pod(name, IDLE)
        .with_volume("data", json!({"hostPath": {"path": "/srv/se-data"}}))
        .with_volume("host", json!({"hostPath": {"path": "/srv/se-host"}}))
        .with("securityContext", context)
}

fn separation(node: &Node, level: &str) {
    let labels = || node.machine.sh("stat -c %C /srv/se-data /srv/se-host /srv/se-host/file");
    let before = labels();
    node.start(&[visitor("se-other", json!({})).with("tty", json!(true))]);
    let other = context(node, "se-other");
    assert!(other.strip_prefix(CONFINED).is_some_and(|own| own != level), "{other}");
    node.refuses("se-other", "cat /data/index.html", DENIED);
    node.refuses("se-other", "cat /host/file", DENIED);
    assert_eq!(labels(), before, "hostPath volumes keep their labels");
    assert_eq!(node.exec_until("se-other", "timeout 10 wget -qO- http://se-web/"), "data");
}

fn options(node: &Node, level: &str) {
    node.start(&[
        visitor("se-same", json!({"seLinuxOptions": {"level": level}})),
        visitor("se-privileged", json!({"privileged": true})),
        visitor("se-spc", json!({"seLinuxOptions": {"type": "spc_t"}})),
    ]);
    assert_eq!(node.exec("se-same", "cat /data/index.html"), "data");
    for name in ["se-privileged", "se-spc"] {
        assert_eq!(context(node, name), "system_u:system_r:trireme_spc_t:s0");
        assert_eq!(node.exec(name, "cat /data/index.html /host/file"), "data\nhost");
    }
    node.create(&[visitor("se-unknown", json!({"seLinuxOptions": {"type": "unknown_t"}}))]);
    node.k_until("get pod se-unknown -o jsonpath={.status}", "the policy does not define");
}
