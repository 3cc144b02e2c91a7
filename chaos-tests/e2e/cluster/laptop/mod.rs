//! A cluster on a laptop with Docker's firewall rules and broken IPv6. The laptop then moves to an office that only has a
//! proxy. It is a network namespace, and `world` is all that it can reach.
//!
//! - `world`: mocks of the outside; `exchanges`: compares a node's connections with the laptop's own

mod exchanges;
mod world;

use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use test_support::wait;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::{oci, tools};
use world::{PROXY, World, ip};

const DOCKER_RULES: &str =
    "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }";
const CLUSTER_FILE: &str = "
servers: 1
nodes: [{labels: {disk: fast, node-role.kubernetes.io/web: ''}}]
publish: [8080:30080, 8081:default/web:80]
mounts: [./site:/src:ro]
allowHostPorts: [5432, 5433]
images: [busybox.tar]
manifests: [shop.yaml]
";
const MANIFESTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {disk: fast}
      containers: [{name: main, image: nginx, volumeMounts: [{name: site, mountPath: /src}]}]
      volumes: [{name: site, hostPath: {path: /src, type: Directory}}]
";
const CREDENTIAL_HELPER: &str = r#"#!/bin/sh
[ "$(cat)" = https://index.docker.io/v1/ ] && echo '{"Username": "captain", "Secret": "oar"}'
"#;

struct Laptop {
    cluster: Cluster,
    world: World,
}

pub fn all() {
    let cluster = Cluster::absent();
    prepare_laptop(&cluster.scratch("resolv.conf"));
    let laptop = Laptop { world: World::start(&cluster.scratch("")), cluster };
    laptop.join_network(1);
    ip(&format!("route add unreachable {}", exchanges::UNREACHABLE));
    // The router of IPv6 has a known hardware address, and never answers.
    ip("addr add 2a00:db8:1::2/64 dev wifi nodad; neigh add 2a00:db8:1::1 lladdr 02:00:00:00:00:01 dev wifi");
    ip("route add default via 2a00:db8:1::1");
    let before = host_network();
    laptop.start_from_a_file();
    exchanges::compare(&File::open(laptop.cluster.netns("node-1")).expect("a namespace"));
    assert_eq!(host_network(), before);
    laptop.reach_the_host();
    laptop.move_to_the_office();
    laptop.use_only_the_proxy();
    laptop.turn_egress_off();
    laptop.cluster.down_leaves_no_trace();
}

/// Moves this thread into namespaces of its own, with that file as its resolv.conf.
fn prepare_laptop(resolv_conf: &Path) {
    // The packages must be fetched while the real network is there.
    let _ =
        (tools::iproute("ip"), tools::docker_registry(), tools::kubectl(), tools::openssl(), oci::busybox());
    let nft = tools::nft();
    // SAFETY: only this thread and its children use the new namespaces.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) }.expect("namespaces");
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("private mounts");
    fs::write(resolv_conf, "").expect("a file");
    mount_bind(resolv_conf, "/etc/resolv.conf").expect("a mount");
    ip("link set lo up");
    fs::write("/proc/sys/net/ipv4/ip_forward", "0").expect("a setting");
    test_support::run(Command::new(nft).arg(DOCKER_RULES));
}

fn host_network() -> String {
    let rules = test_support::run(Command::new(tools::nft()).args(["list", "ruleset"]));
    rules
        + &ip("-brief link; route")
        + &fs::read_to_string("/proc/sys/net/ipv4/ip_forward").expect("a setting")
}

fn get(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map(|_| response)
}

impl Laptop {
    fn join_network(&self, number: u8) {
        ip(&format!("-4 addr flush dev wifi; link set wifi up; addr add 192.168.{number}.2/24 dev wifi"));
        ip(&format!("route add default via 192.168.{number}.1"));
        self.write("resolv.conf", &format!("nameserver 192.168.{number}.1\n"));
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.cluster.scratch(name);
        fs::create_dir_all(path.parent().expect("a parent"))
            .and_then(|()| fs::write(&path, content))
            .expect("a file");
        fs::set_permissions(path, Permissions::from_mode(0o755)).expect("a mode");
    }

    /// Runs `up` with only these variables, and those that lead to the test's files.
    fn up(&self, options: &[&str], variables: &[(&str, &str)]) -> String {
        let mut command = self.cluster.command(&[&["up"], options].concat());
        let home = self.cluster.scratch("");
        command.env_clear().env("HOME", &home).env("TRIREME_CACHE_DIR", home.join("cache"));
        command.env("PATH", format!("{}:/usr/bin:/bin", home.display())).envs(variables.iter().copied());
        let output = command.output().expect("the program runs");
        assert!(output.status.success(), "{}", text(&output));
        text(&output)
    }

    fn up_with_ca(&self, variables: &[(&str, &str)]) -> String {
        self.up(&[], &[variables, &[("SSL_CERT_FILE", self.world.ca_file.to_str().expect("text"))]].concat())
    }

    fn pull(&self, image: &str) -> String {
        text(&self.cluster.trireme(&["image", "pull", image]))
    }

    /// Returns what the pod gets for a URL.
    fn fetch(&self, url: &str) -> String {
        text(&self.cluster.try_k(&format!("exec web-0 -- busybox timeout 20 busybox wget -qO- {url}")))
    }

    fn until_fetched(&self, url: &str, expected: &str) {
        wait::until(url, || wait::check(self.fetch(url), |shown| shown.contains(expected)));
    }

    /// The CA and the login arrive after the start, and no process restarts for them.
    fn start_from_a_file(&self) {
        oci::busybox().write_archive(&self.cluster.scratch("busybox.tar"), BUSYBOX);
        for (name, content) in
            [("cluster.yaml", CLUSTER_FILE), ("shop.yaml", MANIFESTS), ("site/index.html", "my site")]
        {
            self.write(name, content);
        }
        let shown = self.up(&["--config", &self.cluster.scratch("cluster.yaml").to_string_lossy()], &[]);
        // On a busy machine, the trial of `up` may give up before the handshake.
        assert!(shown.contains("SSL_CERT_FILE=") || shown.contains("no response"), "{shown}");
        assert!(text(&self.cluster.trireme(&["image", "list"])).contains(BUSYBOX));
        assert!(self.pull("nginx").contains("unknown authority"));
        let processes = ["balancer", "node-1"].map(|name| self.cluster.pid(name));
        self.up_with_ca(&[]);
        assert!(self.pull("nginx").contains("authorization failed"));
        self.write("docker-credential-keyring", CREDENTIAL_HELPER);
        self.write(
            ".docker/config.json",
            r#"{"credsStore": "keyring", "auths": {"https://index.docker.io/v1/": {}}}"#,
        );
        assert!(self.pull("nginx").contains("pulled"));
        self.cluster.k_until("get serviceaccount default", |_| true);
        self.cluster.k("run without-login --image=nginx --image-pull-policy=Always");
        self.cluster.k_until("get events --field-selector=involvedObject.name=without-login", |events| {
            events.contains("authorization failed")
        });
        self.cluster.k("delete pod without-login");
        let ca_file = [("SSL_CERT_FILE", self.world.ca_file.to_str().expect("text"))];
        self.up(&["--allow-login=docker.io"], &ca_file);
        // Its successor does not wait for the back-off of the failed pulls.
        self.cluster.k("delete pod web-0 --ignore-not-found");
        for port in [8080, 8081] {
            wait::until("the site answers", || {
                wait::check(get(port).unwrap_or_default(), |page| page.ends_with("my site"))
            });
        }
        self.until_fetched("http://home.example", "outside");
        assert_eq!(["balancer", "node-1"].map(|name| self.cluster.pid(name)), processes);
    }

    fn reach_the_host(&self) {
        for address in ["[::1]:5432", "192.168.1.2:5432", "0.0.0.0:2222"] {
            world::serve_on(TcpListener::bind(address).expect("a port"), |stream| {
                world::answer_http(&stream, "host")
            });
        }
        assert_eq!(self.fetch("http://host.trireme.internal:5432"), "host");
        // The first port is allowed and closed, the second open and not allowed.
        for port in [5433, 2222] {
            assert!(
                self.fetch(&format!("http://host.trireme.internal:{port}")).contains("refused"),
                "{port}"
            );
        }
        // The host has got this address after the cluster's start.
        ip("addr add 192.168.1.3/24 dev wifi");
        assert_eq!(self.fetch("http://192.168.1.2:5432"), "host");
        for address in ["192.168.1.2", "192.168.1.3"] {
            assert!(self.fetch(&format!("http://{address}:2222")).contains("refused"), "{address}");
        }
        for registry in ["localhost:2222", "192.168.1.3:2222"] {
            let failure = self.pull(&format!("{registry}/app"));
            assert!(failure.contains("--allow-host-port 2222"), "{failure}");
        }
    }

    fn move_to_the_office(&self) {
        self.join_network(2);
        self.until_fetched("http://office.example", "outside");
        self.cluster.kill("balancer");
        self.up_with_ca(&[]);
        self.until_fetched("http://office.example", "outside");
    }

    fn use_only_the_proxy(&self) {
        ip("route del default; -6 route del default");
        let shown = self.up_with_ca(&[]);
        assert!(shown.contains("HTTPS_PROXY=http://HOST:PORT trireme local up"), "{shown}");
        let failure = self.pull("nginx");
        assert!(failure.contains("registry-1.docker.io:443: Network is unreachable"), "{failure}");
        let shown = self.up_with_ca(&[("HTTPS_PROXY", PROXY), ("http_proxy", PROXY)]);
        assert!(shown.contains("the proxy http://192.168.2.1:3128") && !shown.contains("p%40ss"), "{shown}");
        assert_eq!(self.fetch("http://office.example/a"), "proxied");
        self.world.proxied.lock().expect("no panic").clear();
        // The pod does not trust the certificate, but its connection has a name and a tunnel.
        let node = File::open(self.cluster.netns("node-1")).expect("a namespace");
        let mut client = Command::new(tools::openssl());
        client.args([
            "s_client",
            "-servername",
            "registry-1.docker.io",
            "-connect",
            &format!("{}:443", world::SERVER),
        ]);
        let handshake = text(&world::in_namespace(&node, || client.output()).expect("openssl runs"));
        assert!(handshake.contains("BEGIN CERTIFICATE"), "{handshake}");
        assert_eq!(
            *self.world.proxied.lock().expect("no panic"),
            ["CONNECT registry-1.docker.io:443 HTTP/1.1"]
        );
        self.write("resolv.conf", "nameserver 192.168.2.99\n");
        assert!(self.pull("nginx").contains("pulled"));
        let failure = self.pull("blocked.example/a");
        assert!(
            failure.contains("through the proxy http://192.168.2.1:3128") && failure.contains("403"),
            "{failure}"
        );
    }

    fn turn_egress_off(&self) {
        self.join_network(2);
        self.up(&["--egress=false"], &[]);
        assert!(self.fetch(&format!("http://{}", world::SERVER)).contains("unreachable"));
        assert!(self.fetch("http://office.example").contains("bad address"));
        assert_eq!(self.fetch("http://host.trireme.internal:5432"), "host");
    }
}
