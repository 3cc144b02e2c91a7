//! Checks of the machine's firewalls, and the commands that open them. `install.sh` runs those of ufw and firewalld.

use std::net::IpAddr;
use std::process::Command;

use anyhow::Result;
use ipnet::IpNet;
use network::requirements::{self, BaseChain, ClosedChain, Opener, VXLAN_PORT, WIREGUARD_PORT, hook};

use super::finding::Finding;
use crate::daemons::installation::Installation;

const CHECK: &str = "firewall";
const KUBELET_PORT: u16 = 10250;

/// The traffic that the machine must accept.
#[derive(Default)]
struct Needs {
    address: Option<IpAddr>,
    ports: Vec<(u16, &'static str)>,
    /// Pods connect to the cluster DNS, and to pods with `hostNetwork`.
    pods: Vec<IpNet>,
    /// The agent adds its own rules for pods.
    has_agent_rules: bool,
}

/// Prints the commands that ufw and firewalld still need, one on each line.
pub fn print_commands(installation: &Installation) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // `trireme check` reports a failure to read the chains, with its remedy.
    let closed = requirements::closed_chains().unwrap_or_default();
    for (_, commands) in runtime.block_on(Needs::new(installation).managers(&closed)) {
        commands.iter().for_each(|command| println!("{command}"));
    }
    Ok(())
}

pub async fn check(installation: &Installation) -> Vec<Finding> {
    let needs = Needs::new(installation);
    let mut findings = Vec::new();
    let closed = requirements::closed_chains().unwrap_or_else(|error| {
        findings.push(Finding::warning(
            CHECK,
            format!("cannot read nftables: {error}"),
            "Run `modprobe nf_tables`",
        ));
        Vec::new()
    });
    for (name, commands) in needs.managers(&closed).await {
        findings.push(match commands.is_empty() {
            true => Finding::ok(CHECK, format!("{name} allows the cluster's traffic")),
            false => Finding::warning(
                CHECK,
                format!(
                    "{name} lacks rules for the cluster: pods may have no DNS, and other machines no access"
                ),
                format!("Run: {}", commands.join(" && ")),
            ),
        });
    }
    findings.extend(closed.iter().filter_map(|closed| needs.chain_finding(closed)));
    for family in ["ip", "ip6"].into_iter().filter(|family| needs.uses(family)) {
        let tables = std::fs::read_to_string(format!("/proc/net/{family}_tables_names")).unwrap_or_default();
        if tables.lines().any(|table| table == "filter") {
            let rules = output(&format!("{family}tables-legacy-save -t filter"));
            findings.extend(needs.legacy_finding(family, rules.as_deref()));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::ok(CHECK, "no chain drops the cluster's packets by default"));
    }
    findings
}

impl Needs {
    fn new(installation: &Installation) -> Needs {
        let mut needs = Needs::default();
        let mut listeners = Vec::new();
        if let Some(server) = &installation.server {
            needs.address = Some(server.advertise_address);
            listeners.extend([server.listen, server.peer_listen]);
        }
        if let Some(agent) = &installation.agent {
            needs.address = Some(agent.stacks[0].node_ip);
            needs.pods = agent.stacks.iter().map(|stack| stack.cluster_cidr).collect();
            needs.has_agent_rules = agent.add_ons.has_firewall_rules;
            listeners.extend(agent.healthz_address);
            let optional = [
                (true, (agent.port, "tcp")),
                (agent.add_ons.is_network_only, (KUBELET_PORT, "tcp")),
                (!agent.add_ons.uses_cni, (VXLAN_PORT, "udp")),
                (agent.add_ons.encryption != network::Encryption::Off, (WIREGUARD_PORT, "udp")),
            ];
            needs.ports.extend(optional.into_iter().filter_map(|(is_used, port)| is_used.then_some(port)));
        }
        listeners.retain(|address| !address.ip().is_loopback());
        needs.ports.extend(listeners.iter().map(|address| (address.port(), "tcp")));
        needs.ports.sort_unstable();
        needs
    }

    /// Returns whether tables of this family see packets of the cluster.
    fn uses(&self, family: &str) -> bool {
        self.pods.iter().map(IpNet::addr).chain(self.address).any(|address| has_family(address, family))
    }

    /// Returns those of ufw and firewalld that are active, with their missing commands. A failed query counts as no rules:
    /// all commands can be repeated.
    async fn managers(&self, closed: &[ClosedChain]) -> Vec<(&'static str, Vec<String>)> {
        let has = |opener: Opener| closed.iter().any(|chain| chain.opener == opener);
        let mut managers = Vec::new();
        if has(Opener::Ufw) || output("ufw status").is_some_and(|text| text.contains("Status: active")) {
            managers.push(("ufw", self.ufw(&output("ufw show added").unwrap_or_default())));
        }
        if has(Opener::Firewalld) || output("firewall-cmd --state").is_some() {
            let interface = match self.address {
                Some(address) => requirements::interface_with(address).await.ok(),
                None => None,
            };
            // An interface without a zone is in the default zone.
            let zone =
                interface.and_then(|name| output(&format!("firewall-cmd --get-zone-of-interface={name}")));
            let zone = zone.map(|zone| format!(" --zone={}", zone.trim())).unwrap_or_default();
            let ports = output(&format!("firewall-cmd --permanent{zone} --list-ports")).unwrap_or_default();
            let sources =
                output("firewall-cmd --permanent --zone=trusted --list-sources").unwrap_or_default();
            managers.push(("firewalld", self.firewalld(&zone, &format!("{ports} {sources}"))));
        }
        managers
    }

    /// `added` has the commands of the existing rules.
    fn ufw(&self, added: &str) -> Vec<String> {
        let ports = self.ports.iter().map(|(port, protocol)| format!("ufw allow {port}/{protocol}"));
        let pods = self.pods.iter().map(|pods| format!("ufw allow from {pods}"));
        let added: Vec<&str> = added.lines().filter_map(|line| line.split(" comment ").next()).collect();
        ports.chain(pods).filter(|command| !added.contains(&command.as_str())).collect()
    }

    /// `zone` is the option that selects the zone for ports. `allowed` has its ports, and the trusted sources.
    fn firewalld(&self, zone: &str, allowed: &str) -> Vec<String> {
        let ports: Vec<_> = self.ports.iter().map(|(port, protocol)| format!("{port}/{protocol}")).collect();
        let sources: Vec<_> = self.pods.iter().map(ToString::to_string).collect();
        let mut commands = Vec::new();
        for (zone, option, mut values) in
            [(zone, " --add-port=", ports), (" --zone=trusted", " --add-source=", sources)]
        {
            values.retain(|value| !allowed.split_whitespace().any(|word| word == value.as_str()));
            if !values.is_empty() {
                commands.push(format!("firewall-cmd --permanent{zone}{option}{}", values.join(option)));
            }
        }
        if !commands.is_empty() {
            commands.push("firewall-cmd --reload".to_owned());
        }
        commands
    }

    fn chain_finding(&self, closed: &ClosedChain) -> Option<Finding> {
        let chain = &closed.chain;
        if matches!(closed.opener, Opener::Ufw | Opener::Firewalld) || !self.uses(chain.family) {
            return None;
        }
        let is_opened = closed.opener == Opener::Agent && self.has_agent_rules;
        let is_of_iptables = chain.is_of_iptables() && chain.table == "filter";
        let iptables = is_of_iptables.then(|| format!("{}tables", chain.family));
        let mut commands = self.rules(chain, iptables.as_deref(), !is_opened);
        if is_opened && chain.hook == hook::FORWARD && !chain.is_of_iptables() {
            // Node ports, host ports and load balancers.
            commands.push(format!("nft insert rule {chain} ct status dnat accept"));
        }
        let message = format!("the chain `{chain}` drops packets by default");
        match (is_opened, commands.is_empty()) {
            (false, true) => None,
            (false, false) => Some(rules_warning(message, &commands)),
            (true, true) => Some(Finding::ok(CHECK, format!("{message}; the agent adds rules for pods"))),
            (true, false) => Some(rules_warning(
                format!("{message}; the agent adds rules for its pods, but not for other machines"),
                &commands,
            )),
        }
    }

    /// `saved` is the table `filter` as iptables-save prints it; `None` if it cannot be read.
    fn legacy_finding(&self, family: &'static str, saved: Option<&str>) -> Option<Finding> {
        let drops_all = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            matches!(
                words[..],
                [":INPUT" | ":FORWARD", "DROP", ..]
                    | ["-A", _, "-j", "DROP" | "REJECT", ..]
                    | ["-A", _, "-m", "comment", .., "DROP"]
                    | ["-A", _, "-m", "comment", .., "REJECT", _, _]
            )
        };
        let program = format!("{family}tables-legacy");
        let message = match saved {
            None => format!("{program} has a table `filter`, but `{program}-save` cannot be run"),
            Some(saved) if saved.lines().any(drops_all) => {
                format!("{program} drops packets by default, and the agent cannot add rules to it")
            }
            Some(_) => return None,
        };
        let commands = [("INPUT", hook::INPUT), ("FORWARD", hook::FORWARD)].map(|(name, hook)| {
            let chain = BaseChain { family, table: "filter".into(), name: name.into(), hook, drops: true };
            self.rules(&chain, Some(program.as_str()), true)
        });
        Some(rules_warning(message, &commands.concat()))
    }

    /// Returns the commands that open a chain, with the program `iptables`, or else with nft.
    fn rules(&self, chain: &BaseChain, iptables: Option<&str>, includes_pods: bool) -> Vec<String> {
        let command = |options: String, expression: String| match iptables {
            Some(program) => format!("{program} -I {} {options} -j ACCEPT", chain.name),
            None => format!("nft insert rule {chain} {expression} accept"),
        };
        let mut commands = Vec::new();
        if chain.hook != hook::FORWARD {
            for (port, protocol) in &self.ports {
                commands.push(command(
                    format!("-p {protocol} --dport {port}"),
                    format!("{protocol} dport {port}"),
                ));
            }
        }
        for pods in self.pods.iter().filter(|pods| includes_pods && has_family(pods.addr(), chain.family)) {
            let ip = if pods.addr().is_ipv4() { "ip" } else { "ip6" };
            if chain.hook != hook::OUTPUT {
                commands.push(command(format!("-s {pods}"), format!("{ip} saddr {pods}")));
            }
            if chain.hook != hook::INPUT {
                commands.push(command(format!("-d {pods}"), format!("{ip} daddr {pods}")));
            }
        }
        commands
    }
}

fn rules_warning(message: String, commands: &[String]) -> Finding {
    let remedy = format!("Unless it has such rules, add and save these. Run: {}", commands.join(" && "));
    Finding::warning(CHECK, message, remedy)
}

fn has_family(address: IpAddr, family: &str) -> bool {
    family == "inet" || (family == "ip") == address.is_ipv4()
}

/// Returns the output of a command; `None` if its program is missing or fails.
fn output(line: &str) -> Option<String> {
    let mut words = line.split(' ');
    let output =
        Command::new(words.next()?).args(words).env("LC_ALL", "C").env_remove("LANGUAGE").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs() -> Needs {
        let pods = vec!["10.9.0.0/16".parse().unwrap()];
        Needs { ports: vec![(6443, "tcp"), (8472, "udp")], pods, ..Needs::default() }
    }

    #[test]
    fn only_missing_rules_are_named() {
        let added = "ufw allow 6443/tcp comment 'API'\nufw allow from 10.9.0.0/16 to any port 22";
        assert_eq!(needs().ufw(added), ["ufw allow 8472/udp", "ufw allow from 10.9.0.0/16"]);
        assert_eq!(
            needs().firewalld(" --zone=work", "16443/tcp"),
            [
                "firewall-cmd --permanent --zone=work --add-port=6443/tcp --add-port=8472/udp",
                "firewall-cmd --permanent --zone=trusted --add-source=10.9.0.0/16",
                "firewall-cmd --reload",
            ]
        );
        assert!(needs().firewalld("", "6443/tcp 8472/udp\n 10.9.0.0/16\n").is_empty());
    }

    #[test]
    fn a_closed_legacy_table_is_reported() {
        for saved in [None, Some(":FORWARD DROP [0:0]"), Some("-A INPUT -j REJECT --reject-with tcp-reset")] {
            let remedy = needs().legacy_finding("ip", saved).unwrap().remedy;
            assert!(remedy.ends_with("iptables-legacy -I FORWARD -d 10.9.0.0/16 -j ACCEPT"), "{remedy}");
        }
        assert!(
            needs().legacy_finding("ip", Some(":INPUT ACCEPT [0:0]\n-A INPUT -i eth1 -j DROP")).is_none()
        );
    }
}
