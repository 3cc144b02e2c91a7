//! Faults of machines and links. Each is healed at the end, also when a test fails.

use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use test_support::wait;

use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::tools;

/// State of a switch's port that forwards nothing, and of one that works (`bridge-link`).
const PORT_DISABLED: &str = "0";
const PORT_FORWARDING: &str = "3";
/// Packets to this address reach no machine.
const NO_MACHINE: &str = "02:00:00:00:00:01";

/// A fault that lasts until it is healed or dropped.
pub struct Fault(Vec<Box<dyn Fn()>>);

impl Fault {
    /// Wraps a fault that the caller has caused.
    pub fn healed_by(heal: impl Fn() + 'static) -> Fault {
        Fault(vec![Box::new(heal)])
    }

    /// Stops processes without ending them: their connections stay open and silent.
    pub fn stop(cluster: &Cluster, parts: &[&str]) -> Fault {
        let heal = parts.iter().map(|part| {
            let pid = Pid::from_raw(cluster.pid(part)).expect("a pid");
            kill_process(pid, Signal::STOP).expect("the process runs");
            Box::new(move || send(pid, Signal::CONT)) as Box<dyn Fn()>
        });
        Fault(heal.collect())
    }

    /// Cuts machines off from all others.
    pub fn unplug(cluster: &Cluster, hosts: &[&str]) -> Fault {
        let heal = hosts.iter().map(|host| {
            let switch = cluster.netns("switch");
            let host = (*host).to_owned();
            let port = move |state| run_in(&switch, "bridge", &["link", "set", "dev", &host, "state", state]);
            port(PORT_DISABLED);
            Box::new(move || port(PORT_FORWARDING)) as Box<dyn Fn()>
        });
        Fault(heal.collect())
    }

    /// Loses everything that `host` and each of `others` send to each other.
    pub fn part(cluster: &Cluster, host: &str, others: &[&str]) -> Fault {
        let ways = others.iter().flat_map(|other| [(host, *other), (*other, host)]);
        let heal = ways.map(|(from, to)| {
            let namespace = cluster.netns(from);
            let to = address(to);
            let lose = ["neigh", "replace", &to, "lladdr", NO_MACHINE, "dev", "eth0", "nud", "permanent"];
            run_in(&namespace, "ip", &lose);
            Box::new(move || run_in(&namespace, "ip", &["neigh", "del", &to, "dev", "eth0"])) as Box<dyn Fn()>
        });
        Fault(heal.collect())
    }

    /// Drops the packets that arrive at a TCP port of `host`.
    pub fn close_port(cluster: &Cluster, host: &str, port: u16) -> Fault {
        Fault::drop_input(cluster, host, &format!("tcp dport {port}"))
    }

    /// Like [`Fault::close_port`], only for the packets of `senders`.
    pub fn close_port_to(cluster: &Cluster, host: &str, port: u16, senders: &[&str]) -> Fault {
        let senders: Vec<String> = senders.iter().copied().map(address).collect();
        Fault::drop_input(cluster, host, &format!("ip saddr {{ {} }} tcp dport {port}", senders.join(", ")))
    }

    /// `packets` is an expression of nftables.
    fn drop_input(cluster: &Cluster, host: &str, packets: &str) -> Fault {
        let namespace = cluster.netns(host);
        let chain = format!("chain input {{ type filter hook input priority 0; {packets} drop; }};");
        run_in(&namespace, "nft", &[&format!("table inet fault {{ {chain} }}")]);
        Fault(vec![Box::new(move || run_in(&namespace, "nft", &["delete table inet fault"]))])
    }

    pub fn heal(self) {}
}

impl Drop for Fault {
    fn drop(&mut self) {
        self.0.iter().for_each(|heal| heal());
    }
}

/// Kills every process of a node, containers included.
pub fn kill_node(cluster: &Cluster, node: &str) {
    cluster.kill(node);
    let places = [format!("{}/{node}", cluster.id()), cluster.host_dir(node).display().to_string()];
    wait::until("every process of the node is dead", || {
        let left = processes_of(&places);
        left.iter().for_each(|pid| send(*pid, Signal::KILL));
        left.is_empty()
    });
}

/// A process that has ended meanwhile needs no signal.
fn send(pid: Pid, signal: Signal) {
    let sent = kill_process(pid, signal);
    assert!(matches!(sent, Ok(()) | Err(rustix::io::Errno::SRCH)), "signal to {pid:?}: {sent:?}");
}

/// Processes whose control group or command line names one of `places`.
fn processes_of(places: &[String]) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").expect("/proc").flatten();
    let belongs = |path: std::path::PathBuf| {
        let pid = Pid::from_raw(path.file_name()?.to_str()?.parse().ok()?)?;
        let read =
            |file| String::from_utf8_lossy(&std::fs::read(path.join(file)).unwrap_or_default()).into_owned();
        let status = read("status");
        let told = read("cgroup") + &read("cmdline");
        let is_zombie = status.contains("State:\tZ");
        (!is_zombie && places.iter().any(|place| told.contains(place))).then_some(pid)
    };
    entries.filter_map(|entry| belongs(entry.path())).collect()
}

/// The address that `trireme local up` gives to a host.
fn address(host: &str) -> String {
    let (role, number) = host.split_once('-').expect("ROLE-NUMBER");
    let number: u8 = number.parse().expect("a number");
    format!("10.200.0.{}", number + if role == "server" { 10 } else { 100 })
}

fn run_in(namespace: &std::path::Path, program: &str, arguments: &[&str]) {
    let mut command = Command::new("nsenter");
    let program = if program == "nft" { tools::nft() } else { tools::iproute(program) };
    command.arg(format!("--net={}", namespace.display())).arg(program).args(arguments);
    let output = command.output().expect("nsenter runs");
    // While a failed test unwinds, a second panic would hide the first.
    if !std::thread::panicking() {
        assert!(output.status.success(), "{command:?}: {}", text(&output));
    }
}
