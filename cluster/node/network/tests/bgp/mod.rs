//! Addresses of LoadBalancer Services, announced to a real router: BIRD on the external host.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use network::{BgpConfig, BgpPassword, NetworkConfig};
use serde_json::json;

use crate::lab::{Lab, Namespace, eventually};
use test_support::debian;

const ADDRESSES: [&str; 2] = ["198.51.100.7", "2001:db8::7"];

/// The first node is an external peer with an AS number of four bytes, the second one an internal peer.
const CONFIGURATION: &str = r#"
router id 192.0.2.100;
protocol device {}
protocol kernel { ipv4 { export all; }; merge paths on; }
protocol kernel { ipv6 { export all; }; merge paths on; }
template bgp nodes { local as 64500; direct; passive on; password "secret"; error wait time 1, 1; }
protocol bgp n1_4 from nodes { neighbor 192.0.2.1 as 4200000001; ipv4 { import all; export all; }; }
protocol bgp n1_6 from nodes { neighbor fd00::1 as 4200000001; ipv6 { import all; export all; }; }
protocol bgp n2_4 from nodes { neighbor 192.0.2.2 as 64500; ipv4 { import all; export all; }; }
protocol bgp n2_6 from nodes { neighbor fd00::2 as 64500; ipv6 { import all; export all; }; }
"#;

struct Router {
    process: Child,
    client: PathBuf,
    dir: tempfile::TempDir,
}

impl Router {
    fn start(host: &Namespace) -> Self {
        let [program, client] = ["bird", "birdc"].map(|name| debian::program(name, "bird2"));
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("bird.conf"), CONFIGURATION).unwrap();
        let mut command = Command::new(program);
        command.args(["-f", "-c", "bird.conf", "-s", "socket"]).current_dir(dir.path()).stdin(Stdio::null());
        Self { process: host.run(|| command.spawn().unwrap()), client, dir }
    }

    fn show(&self, what: &str) -> String {
        let output =
            Command::new(&self.client).args(["-s", "socket", "show", what]).current_dir(&self.dir).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Returns the sessions from which it has a route.
    fn sources(&self) -> Vec<String> {
        let routes = self.show("route");
        let mut names: Vec<String> =
            routes.split("[n").skip(1).map(|rest| format!("n{}", &rest[..3])).collect();
        names.sort();
        names
    }

    fn wait_for_routes(&self, nodes: &[&str]) {
        let expected: Vec<String> =
            nodes.iter().flat_map(|node| [4, 6].map(|family| format!("{node}_{family}"))).collect();
        eventually(&format!("routes of {nodes:?}"), || (self.sources() == expected).then_some(()));
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}{}", self.show("protocols"), self.show("route all"));
        }
        // It may have exited by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn configure(config: &mut NetworkConfig) {
    config.bgp = Some(BgpConfig {
        asn: if config.node_name == "n1" { 4_200_000_001 } else { 64500 },
        peers: ["64500@192.0.2.100", "64500@fd00::64"].map(|peer| peer.parse().unwrap()).into(),
        hold_seconds: 9,
        password: BgpPassword::new("secret"),
    });
}

#[test]
fn a_router_gets_the_routes_of_nodes_with_endpoints_and_keeps_them_during_a_restart() {
    let mut lab = Lab::with_families(2, &[4, 6]);
    let router = Router::start(&lab.client);
    let api = lab.api.clone();
    for node in &mut lab.nodes {
        node.configure = configure;
        node.restart(&api);
    }
    let pods = [0, 1].map(|node| lab.nodes[node].pod(&format!("pod{node}"), &[]));
    pods.iter().for_each(|pod| pod.namespace.serve(&pod.reference.name, 8080));
    let endpoints: [(Ipv4Addr, &str); 2] = [(pods[0].ip, "n1"), (pods[1].ip, "n2")];
    let answers = |lab: &Lab, expected: &str| {
        eventually(expected, || lab.client.tcp("198.51.100.7:80").ok().filter(|text| text == expected));
    };
    api.endpoints("web", &endpoints[..1]);
    let condition = json!({"type": "trireme.io/AddressAssigned", "status": "True"});
    let ingress = ADDRESSES.map(|ip| json!({"ip": ip}));
    api.put(
        "services",
        json!({"metadata": {"name": "web", "namespace": "default"},
            "spec": crate::spec(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"})),
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": [condition]}}),
    );
    router.wait_for_routes(&["n1"]);
    answers(&lab, "pod0 192.0.2.100");
    assert_eq!(router.show("route all").matches("BGP.as_path: 4200000001\n").count(), 2);
    assert_eq!(lab.nodes[0].metric(r#"trireme_bgp_announced_addresses{peer="192.0.2.100:179"}"#), 1);
    assert_eq!(lab.nodes[0].announced_addresses(), 0, "by ARP");

    api.endpoints("web", &endpoints[1..]);
    router.wait_for_routes(&["n2"]);
    answers(&lab, "pod1 192.0.2.100");

    // The routes outlast the agent. Its successor removes those that are out of date.
    lab.nodes[1].stop();
    eventually("the sessions have ended", || {
        (router.show("protocols").matches("Established").count() == 2).then_some(())
    });
    assert_eq!(router.sources(), ["n2_4", "n2_6"]);
    api.endpoints("web", &endpoints[..1]);
    lab.nodes[1].restart(&api);
    router.wait_for_routes(&["n1"]);

    api.endpoints("web", &endpoints);
    router.wait_for_routes(&["n1", "n2"]);
    lab.unplug(0);
    router.wait_for_routes(&["n2"]);
    answers(&lab, "pod1 192.0.2.100");
    api.delete("services", "web");
    router.wait_for_routes(&[]);
}
