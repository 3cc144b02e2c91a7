//! Machines boot without a network, a default route or a server, and get new addresses.

use std::path::Path;

use super::machine::Machine;

const PLACEHOLDER: &str = "192.0.0.8";
const AGENT_DIR: &str = "/var/lib/trireme/agent";
const TOKEN: &str = "trireme node exec local-0 -- cat /var/run/secrets/kubernetes.io/serviceaccount/token";
const REQUEST: &str = "wget -T 5 -qO- http://local/config/colour | grep green";
/// Imports the built-in tools as an image whose registry does not exist.
const IMPORT: &str = r#"
    mkdir -p image/bin && cd image
    trireme node exec client -- cat /bin/tools >bin/hello && chmod +x bin/hello && ln bin/hello bin/wget
    tar -cf layer.tar bin
    printf '{"architecture": "%s", "os": "linux", "config": {"Entrypoint": ["/bin/hello"], "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' $(dpkg --print-architecture) $(sha256sum layer.tar | cut -c-64) >config.json
    echo '[{"Config": "config.json", "RepoTags": ["localhost/tools:1"], "Layers": ["layer.tar"]}]' >manifest.json
    tar -cf image.tar manifest.json config.json layer.tar
    trireme image import image.tar"#;

/// A single machine runs with any network, and without one.
pub fn single_machine() {
    let workstation = Machine::workstation();
    let mut machine = add_with_release(&workstation, 1);
    machine.power_cycle();
    machine.sh("release/install.sh server --with-agent");
    deploy(&machine);
    wait_for_address(&machine, PLACEHOLDER);
    let before = containers(&machine);

    workstation.connect(&machine);
    wait_for_address(&machine, &machine.address);
    machine.sh(&format!("! ip address | grep -F {PLACEHOLDER}"));
    machine.sh("ip address flush dev eth0 && ip address add 198.51.100.7/24 dev eth0");
    wait_for_address(&machine, "198.51.100.7");
    machine.sh("kubectl config view | grep -F https://198.51.100.7:6443");
    assert_eq!(containers(&machine), before);

    machine.power_cycle();
    wait_for_address(&machine, PLACEHOLDER);
}

/// A node follows its address, and starts its pods while the server is down.
pub fn node_without_a_server() {
    let workstation = Machine::workstation();
    let server = add_with_release(&workstation, 1);
    let mut node = add_with_release(&workstation, 2);
    server.sh("release/install.sh server");
    workstation.sh("ssh m1 trireme admin token create --role node >token; scp token m2:");
    node.sh("release/install.sh agent --join https://192.0.2.11:6443 --token-file token");
    deploy(&server);
    node.sh(&format!("test ! -e {AGENT_DIR}/offline"));
    node.sh("echo 'startPodsOffline: true' >>/etc/trireme/agent.yaml && systemctl restart trireme-agent");
    wait_for_copies(&node);
    node.sh("ip address flush dev eth0 && ip address add 192.0.2.99/24 dev eth0");
    wait_for_address(&server, "192.0.2.99");

    node.sh(&format!("cd {AGENT_DIR}/local-volumes/* && echo kept >file"));
    node.sh(IMPORT);
    server.sh("kubectl set image pod/client main=localhost/tools:1");
    node.until(&format!("grep -qE 'ErrImagePull|ImagePullBackOff' {AGENT_DIR}/cluster/pods.json"));
    let token = node.sh(TOKEN);
    server.sh("systemctl stop trireme-server");
    node.power_cycle();
    node.until(&format!("trireme node exec client -- {REQUEST}"));
    assert_eq!(node.sh("trireme node exec local-0 -- cat /data/file /login/password"), "kept\nswordfish");
    node.sh("trireme node exec local-0 -- env | grep password=swordfish");
    assert!(node.sh(TOKEN) == token, "the pod has its last token");
    node.sh("trireme node ps >running; ! grep -E 'exclusive-0|once' running");

    workstation.connect(&node);
    server.sh("systemctl start trireme-server");
    wait_for_address(&server, &node.address);
    node.until("trireme node ps | grep exclusive-0");
    server.sh("kubectl delete statefulset local");
    node.until(&format!("! find {AGENT_DIR}/offline | grep -E 'login|settings|claim'"));
    node.sh("sed -i /startPodsOffline/d /etc/trireme/agent.yaml && systemctl restart trireme-agent");
    node.until(&format!("test ! -e {AGENT_DIR}/offline"));
}

/// Waits for the copies of the four pods, and checks that they are private.
fn wait_for_copies(node: &Machine) {
    node.until(&format!("cd {AGENT_DIR}/offline; ls .objects/*login.json */claim-data.json; test $(ls */tokens.json | wc -l) = 4"));
    let modes = node.sh(&format!("cd {AGENT_DIR}/offline; stat -c %a . .objects/*.json */*.json | uniq"));
    assert_eq!(modes, "700\n600");
}

fn add_with_release(workstation: &Machine, number: u8) -> Machine {
    let machine = workstation.add(number);
    workstation.sh(&format!(
        "scp dist/trireme-*-$(dpkg --print-architecture).tar.gz {}:release.tar.gz",
        machine.name
    ));
    machine.sh("mkdir release && tar -xzf release.tar.gz -C release --strip-components=1");
    machine
}

fn deploy(server: &Machine) {
    server.copy(
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/chaos-tests/e2e/install/boots.yaml")),
        "/root/boots.yaml",
    );
    server.sh("mkdir -p .kube && ln -sf /var/lib/trireme/server/admin.kubeconfig .kube/config");
    server.until("kubectl apply -f boots.yaml");
    server.until("kubectl get pods >pods; cat pods; test $(grep -c '1/1 *Running' pods) = 4");
}

/// Waits until the only node has this address, and `exec`, DNS and a Service work.
fn wait_for_address(server: &Machine, address: &str) {
    server.until(&format!("timeout 20 kubectl get nodes -o wide | grep ' Ready .* {address} '"));
    server.until(&format!("timeout 20 kubectl exec client -- {REQUEST}"));
}

fn containers(server: &Machine) -> String {
    server.until("kubectl get pods -o jsonpath='{..containerID}'")
}
