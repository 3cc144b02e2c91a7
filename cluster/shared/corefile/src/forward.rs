//! The directive `forward`.

use std::net::{IpAddr, SocketAddr};

use crate::names::{self, Domain};
use crate::syntax::{Directive, Problem};

/// Maximum number of upstreams of one directive, as in CoreDNS.
const MAX_UPSTREAMS: usize = 15;

/// Destination of forwarded queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// The name servers of the node.
    Node,
    Address(SocketAddr),
}

/// Upstream servers for some zones.
#[derive(Clone, Debug)]
pub struct Forward {
    zones: Vec<Domain>,
    except: Vec<Domain>,
    pub to: Vec<Upstream>,
    /// The servers are tried in their order, not in a random one.
    pub is_sequential: bool,
    pub forces_tcp: bool,
}

impl Forward {
    pub(crate) fn parse(
        line: &Directive,
        words: &[&str],
        warnings: &mut Vec<Problem>,
    ) -> Result<Forward, Problem> {
        if !(2..=MAX_UPSTREAMS + 1).contains(&words.len()) {
            return Err(line.expected(&format!("a zone and 1 to {MAX_UPSTREAMS} servers")));
        }
        let mut forward = Forward {
            zones: names::zones(line, &words[..1])?,
            except: Vec::new(),
            to: words[1..].iter().map(|word| upstream(line, word)).collect::<Result<_, _>>()?,
            is_sequential: false,
            forces_tcp: false,
        };
        for option in &line.block {
            match &option.words()[..] {
                ["except", zones @ ..] => forward.except.extend(names::zones(option, zones)?),
                ["policy", "sequential"] => forward.is_sequential = true,
                ["force_tcp"] => forward.forces_tcp = true,
                ["policy", "random" | "round_robin"] | ["prefer_udp"] => {}
                // The agent has its own limits and detection of failed servers.
                ["max_concurrent" | "max_fails" | "health_check" | "expire", _, ..] => {}
                [name, ..] if base::config_file::closest(name, ["except"]).is_some() => {
                    return Err(option.expected("except"));
                }
                _ => warnings.push(option.ignored()),
            }
        }
        Ok(forward)
    }

    /// Returns whether queries for `name` go to these servers.
    pub fn matches(&self, name: &Domain) -> bool {
        names::covers(&self.zones, name) && !self.except.iter().any(|zone| zone.contains(name))
    }
}

fn upstream(line: &Directive, word: &str) -> Result<Upstream, Problem> {
    if word.starts_with('/') && word.ends_with("/resolv.conf") {
        return Ok(Upstream::Node);
    }
    let text = word.strip_prefix("dns://").unwrap_or(word);
    let address = text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 53)));
    address.ok().filter(|a| a.port() != 0 && !a.ip().is_unspecified()).map(Upstream::Address).ok_or_else(
        || {
            line.problem(format!(
                "cannot forward to {word}: expected IP, IP:PORT or /etc/resolv.conf, without TLS"
            ))
        },
    )
}
