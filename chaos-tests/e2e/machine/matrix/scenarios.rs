//! The steps of each test. All of them install, run the application, and reboot.

use serde_json::json;

use super::application;
use super::checks::Checks;
use super::installer::{self, SET_PATH};
use crate::machine::node::{NAME, Node};
use crate::machine::pods::{IDLE, Pod, pod};
use crate::machine::qemu::Machine;

fn start(machine: Machine, checks: &Checks) -> Node {
    let node = application::connect(machine);
    application::start(&node, checks);
    node
}

fn install_and_start(machine: Machine, checks: &Checks) -> Node {
    installer::install(&machine, checks, "");
    start(machine, checks)
}

/// The network works again after a reload of the firewall, which is complete when the script `reload` succeeds.
fn reload_firewall(node: &Node, checks: &Checks, reload: &str) {
    checks.require_all();
    node.machine.until(reload);
    application::check_network(node, checks);
}

/// The installer changes ufw only on request.
pub fn ufw_and_docker(machine: Machine, checks: &Checks) {
    checks.run("install.sh only prints the commands for ufw", || {
        let output = installer::try_install(&machine, "").unwrap_or_else(|output| output);
        assert!(output.contains("ufw allow"), "{output}");
        machine.sh("! grep 6443 /etc/ufw/user.rules");
    });
    if !installer::install(&machine, checks, "--open-firewall") {
        machine.sh("ufw allow 6443/tcp");
    }
    let node = start(machine, checks);
    checks.run("the program is in /opt/bin", || node.machine.sh("test -x /opt/bin/trireme"));
    reload_firewall(&node, checks, "ufw reload; iptables-save | iptables-restore; systemctl restart docker");
    application::reboot(&node, checks);
}

pub fn firewalld(machine: Machine, checks: &Checks) {
    if !installer::install(&machine, checks, "--open-firewall") {
        machine.until("firewall-cmd --add-port=6443/tcp");
    }
    let node = start(machine, checks);
    // On a slow machine, `firewall-cmd --reload` times out. The reload is complete when this temporary port is closed again.
    node.machine.until("firewall-cmd --add-port=9/tcp");
    node.machine.sh("systemctl reload firewalld");
    reload_firewall(&node, checks, r#"[ "$(firewall-cmd --query-port=9/tcp)" = no ]"#);
    application::reboot(&node, checks);
}

/// The first boot lacks the memory cgroup. After the second one, the firewall needs no change.
pub fn final_reject(mut machine: Machine, checks: &Checks) {
    let remedy = "cgroup_enable=memory";
    checks.run("install.sh refuses a machine without the memory cgroup", || {
        let result = installer::try_install(&machine, "");
        assert!(result.as_ref().is_err_and(|output| output.contains(remedy)), "{result:?}");
    });
    checks.run("the agent refuses it, too", || {
        installer::start_by_hand(&machine);
        machine.until(&format!("grep {remedy} /var/log/trireme-server.log"));
    });
    machine.shut_down();
    machine.kernel_options = machine.kernel_options.replace("cgroup_disable=memory", remedy);
    machine.boot();
    machine.until("sh verify.sh final_reject");
    let node = install_and_start(machine, checks);
    reload_firewall(&node, checks, "iptables-restore /etc/iptables/rules.v4");
    application::reboot(&node, checks);
}

/// The service makes the root mount shared at a boot.
pub fn openrc(machine: Machine, checks: &Checks) {
    let node = install_and_start(machine, checks);
    checks.run("a private root mount is reported for mountPropagation", || {
        node.machine.sh("mount --make-private /");
        let mut follower = pod("follower", IDLE).with_volume("srv", json!({"hostPath": {"path": "/srv"}}));
        follower["spec"]["containers"][0]["volumeMounts"][0]["mountPropagation"] = json!("HostToContainer");
        node.create(&[follower]);
        node.k_until("describe pod follower", "mount --make-rshared");
    });
    application::reboot(&node, checks);
    node.exec_until("follower", "true");
    node.machine.sh("mkdir /srv/later; mount -t tmpfs later /srv/later");
    node.exec("follower", "grep /srv/later /proc/mounts");
}

pub fn selinux(machine: Machine, checks: &Checks) {
    installer::install(&machine, checks, "");
    let node = application::connect(machine);
    checks.run("SELinux confines containers", || crate::machine::selinux::confinement(&node));
    application::start(&node, checks);
    application::reboot(&node, checks);
    node.exec("visitor", "grep :s0:c /proc/1/attr/current");
    node.machine.sh(&format!("{SET_PATH}; sh verify.sh selinux; trireme check"));
}

/// After a power cut, the clock is years behind and the default route is missing. After another one, DHCP also
/// assigns a new address.
pub fn clock_and_address(machine: Machine, checks: &Checks) {
    let mut node = install_and_start(machine, checks);
    checks.require_all();
    node.machine.sh("sed -i /^Gateway=/d /etc/systemd/network/en.network; sync");
    node.machine.clock = "2020-06-01";
    for address in [node.machine.address, "10.0.2.16"] {
        node.machine.cut_power();
        node.machine.address = address;
        application::boot(&node, checks);
        assert_eq!(node.machine.sh("date +%Y; ip route show default"), "2020");
        node.k_until(&format!("get node {NAME} -o jsonpath={{.status.addresses}}"), address);
        node.exec_until("visitor", "nc -w 10 kubernetes 443 -e true");
    }
}
