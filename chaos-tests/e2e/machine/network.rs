//! The pod network beside the machine's firewalls and resolver.

use serde_json::json;
use test_support::wait;

use super::install::NODE_PORT;
use super::node::Node;
use super::pods::{IDLE, Pod, pod, service};

/// Starts a neighbour of the machine, in a network namespace: the web server `outside.test`, and the name server in the
/// machine's resolv.conf. It has no route to pods.
const NEIGHBOUR: &str = "
    ip netns add outside
    ip link add outside up type veth peer eth0 netns outside
    ip address add 192.0.2.1/24 dev outside
    ip -n outside address add 192.0.2.2/24 dev eth0
    ip -n outside link set eth0 up
    ip -n outside route add 10.0.2.0/24 via 192.0.2.1
    echo outside >/srv/index.html
    ip netns exec outside busybox httpd -h /srv
    ip netns exec outside dnsmasq --no-resolv --local=/test/ --host-record=outside.test,192.0.2.2";
const FETCH_OUTSIDE: &str = "timeout 10 wget -qO- http://outside.test./";

/// Waits until pods reach Services and the neighbour, and the neighbour reaches the node port.
#[track_caller]
fn wait_until_connected(node: &Node) {
    node.wait_until_served();
    assert_eq!(node.exec_until("client", FETCH_OUTSIDE), "outside");
    let url = format!("http://{}:{NODE_PORT}/", super::qemu::ADDRESS);
    assert_eq!(
        node.machine.until(&format!("ip netns exec outside timeout 10 busybox wget -qO- {url}")),
        "web"
    );
}

/// Debian's configuration of nftables removes all tables. Services and policies come back.
pub fn nftables(node: &Node) {
    node.machine.sh(NEIGHBOUR);
    node.start(&[pod("closed", &format!("echo closed >/tmp/index.html; httpd -h /tmp; {IDLE}"))]);
    let fetch = format!("timeout 5 wget -qO- {}", node.k("get pod closed -o jsonpath={.status.podIP}"));
    assert_eq!(node.exec_until("client", &fetch), "closed");
    node.create(&[json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {"matchLabels": {"app": "closed"}}},
    })]);
    let wait_until_closed = || node.exec_until("client", &format!("if {fetch}; then exit 1; fi"));
    wait_until_closed();
    node.machine.sh("nft add table ip marker; systemctl restart nftables; ! nft list table ip marker");
    wait_until_connected(node);
    wait_until_closed();
}

/// firewalld rejects the packets of pods until the documented commands have run.
pub fn firewalld(node: &Node) {
    node.machine.sh(NEIGHBOUR);
    wait_until_connected(node);
    node.machine.sh("systemctl start firewalld");
    // On a slow machine, calls of firewall-cmd time out while firewalld loads its rules.
    node.machine.until("firewall-cmd --state");
    node.machine.until("firewall-cmd --permanent --add-port=6443/tcp; firewall-cmd --reload");
    node.refuses("client", "timeout 10 wget -qO- http://192.0.2.2/", "No route to host");
    let remedy =
        "firewall-cmd --permanent --zone=trusted --add-source=10.244.0.0/16 && firewall-cmd --reload";
    let report = node.machine.sh("trireme check || true");
    assert!(report.contains(remedy), "{report}");
    node.machine.until("journalctl --unit=trireme-server | grep 'firewalld is running'");
    node.machine.until(remedy);
    wait_until_connected(node);
    node.start(&[pod("later", IDLE)]);
    assert_eq!(node.exec("later", &format!("wget -qO- web; {FETCH_OUTSIDE}")), "web\noutside");
}

/// Pods resolve names although the machine's resolv.conf has only a loopback address.
pub fn systemd_resolved(node: &Node) {
    node.machine.sh(NEIGHBOUR);
    node.machine.sh("printf 'DNS=192.0.2.2\nDomains=test\n' >>/etc/systemd/resolved.conf
         systemctl start systemd-resolved
         ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
         grep -x 'nameserver 127.0.0.53' /etc/resolv.conf
         getent hosts outside.test");
    node.restart_with("{}");
    let on_host = |name: &str| pod(name, IDLE).with_spec("hostNetwork", json!(true));
    node.start(&[
        pod("cluster-first", IDLE),
        pod("default", IDLE).with_spec("dnsPolicy", json!("Default")),
        on_host("host"),
        on_host("host-cluster-first").with_spec("dnsPolicy", json!("ClusterFirstWithHostNet")),
    ]);
    for pod in ["cluster-first", "default", "host", "host-cluster-first"] {
        // The short name needs the machine's search domain.
        assert_eq!(node.exec_until(pod, "timeout 10 wget -qO- http://outside/"), "outside", "{pod}");
    }
    assert_eq!(node.exec("host-cluster-first", "wget -qO- http://web/"), "web");
}

pub fn sctp(node: &Node) {
    node.start(&[
        pod("sctp", "/usr/bin/socat SCTP4-LISTEN:9000,fork EXEC:cat").with_programs(),
        service("sctp", json!({"port": 90, "targetPort": 9000, "protocol": "SCTP"})),
        pod("caller", IDLE).with_programs(),
    ]);
    let call = "{ echo echoed; sleep 3; } | timeout 10 /usr/bin/socat - SCTP4-CONNECT:sctp:90";
    wait::until_emulated("the Service echoes", || {
        wait::check(node.try_exec("caller", call)?, |reply| reply == "echoed")
    });
}
