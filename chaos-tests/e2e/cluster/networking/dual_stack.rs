//! A cluster with both address families that is connected to its host. A network namespace stands for the host.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rustix::thread::{UnshareFlags, unshare_unsafe};
use test_support::wait;

use crate::cluster::networking::published;
use crate::cluster::support::local::{Cluster, program, text};
use crate::cluster::support::tools;
use crate::cluster::workloads::hello;

pub fn all() {
    let ip = tools::iproute("ip");
    // SAFETY: only this thread and its children use the new namespace.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
    let ip =
        |arguments: &str| text(&std::process::Command::new(&ip).args(arguments.split(' ')).output().unwrap());
    ip("link set lo up");
    let before = ip("route");
    let cluster =
        Cluster::up_with(&["--servers=1", "--ip-family=dual", "--connect-host", "--allow-host-port=5432"]);
    hello::deploy(&cluster);
    cluster.apply(
        "apiVersion: v1\nkind: Service\nmetadata: {name: both, namespace: hello}\nspec: {type: LoadBalancer, \
         ipFamilyPolicy: RequireDualStack, selector: {app: hello}, ports: [{port: 80, targetPort: http, nodePort: 30080}]}\n",
    );
    cluster.k_until("-n hello get service both", |shown| shown.contains("10.200.0.201,fd00:10:200::201"));
    for address in
        ["10.200.0.201:80", "[fd00:10:200::201]:80", "10.200.0.101:30080", "[fd00:10:200::102]:30080"]
    {
        wait::until(address, || {
            let response = get(address.parse().unwrap()).map_err(|error| error.to_string())?;
            wait::check(response, |response| response.contains("hello-"))
        });
    }
    cluster.apply(
        "apiVersion: v1\nkind: Service\nmetadata: {name: six, namespace: hello}\nspec: {type: LoadBalancer, \
         ipFamilies: [IPv6], selector: {app: hello}, ports: [{port: 80, targetPort: http}]}\n",
    );
    published::answers(&cluster, "Service", "six");
    let pod = hello::first_pod(&cluster);
    let addresses = cluster.field(&format!("pod/{pod} -n hello"), ".status.podIPs");
    assert!(addresses.contains("10.244.") && addresses.contains("fd00:10:244:"), "{addresses}");

    only_allowed_ports_of_the_host_answer(&cluster);

    let mut second = program();
    second.args(["local", "up", "--connect-host", "--data-dir"]).arg(cluster.scratch("second"));
    let refused = text(&second.output().unwrap());
    assert!(refused.contains("the host has a route to 10.200.0.0/24"), "{refused}");
    cluster.down_leaves_no_trace();
    assert_eq!(ip("route"), before);
}

fn only_allowed_ports_of_the_host_answer(cluster: &Cluster) {
    let _listeners = [5432, 2222].map(|port| std::net::TcpListener::bind(("::", port)).expect("a port"));
    let node = std::fs::File::open(cluster.netns("node-1")).expect("a namespace");
    let try_ports = move || {
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&node), None)
            .expect("the node's network");
        for host in ["10.200.0.2", "[fd00:10:200::2]"] {
            let connect = |port| {
                TcpStream::connect_timeout(
                    &format!("{host}:{port}").parse().unwrap(),
                    Duration::from_millis(500),
                )
            };
            wait::until(host, || connect(5432).is_ok());
            assert!(connect(2222).is_err(), "{host}");
        }
    };
    std::thread::spawn(try_ports).join().expect("no panic");
}

fn get(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map(|_| response)
}
