//! The last lines of `up`.

use crate::balancer::HOST_NAME;
use crate::context;
use crate::local_cluster::layout::{Cluster, Files, IpFamily};
use host::{caller, data_dir};

/// Prints the limits of the cluster, and three commands that work in the caller's shell as they are.
pub fn print(files: &Files, cluster: &Cluster) {
    if cfg!(debug_assertions) {
        println!("This is a debug build. Installations and measurements need `cargo build --release`.");
    }
    if cluster.has_network_plugin() {
        println!("Nodes become Ready when you have installed a network plugin.");
    }
    let option = data_dir::option(&files.root);
    let sudo = if caller::sudo_user().is_some() { "sudo " } else { "" };
    let kubeconfig = data_dir::quoted(&files.kubeconfig());
    println!(
        "Its own kubeconfig{}: export KUBECONFIG={kubeconfig}",
        if sudo.is_empty() { "" } else { ", for a shell of root" }
    );
    if !cluster.egress {
        println!(
            "Pods cannot connect to outside networks: `{sudo}trireme local up{option} --egress` allows it."
        );
    }
    if let Some(address) = cluster.listen.listen_address.filter(|address| !address.is_loopback()) {
        println!(
            "The API, Ingresses and LoadBalancer Services also listen on {address}, where other machines can connect."
        );
    }
    super::published::describe(cluster).for_each(|line| println!("{line}"));
    let has_ipv4 = cluster.ip_family != IpFamily::Ipv6;
    for port in cluster.setup.host_ports.iter().filter(|_| has_ipv4) {
        println!("Pods reach port {port} of the host at {HOST_NAME}:{port}.");
    }
    println!(
        "`{sudo}trireme local down{option}` stops the cluster; --purge also deletes its data.\n\nNext:\n"
    );
    let is_current = context::current().is_some_and(|dir| data_dir::is_same(&dir, &files.root));
    let target = match data_dir::name_of(&files.root) {
        Some(_) if is_current => String::new(),
        Some(name) => format!(" --name {name}"),
        None => option,
    };
    if is_current {
        println!("    kubectl get nodes");
    } else {
        println!("    {sudo}kubectl --kubeconfig {kubeconfig} get nodes");
    }
    println!("    {sudo}trireme image load IMAGE{target}");
    println!("    {}trireme console{target}", if is_current { "" } else { sudo });
}
