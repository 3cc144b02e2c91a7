//! Reads the rules of other programs, far enough to tell their effect on all packets.

use std::collections::BTreeMap;

use super::dump::{BaseChain, comment, number, request, text};
use super::expression::Verdict;
use super::numbers as n;
use crate::kernel::netlink::{Attributes, RequestError, Socket};

/// The chains of one table, by name.
pub type Chains = BTreeMap<String, Chain>;

#[derive(Debug, Default)]
pub struct Chain {
    pub rules: Vec<Rule>,
    /// Number of rules and elements of maps that lead to it.
    pub references: u32,
}

#[derive(Debug)]
pub struct Rule {
    pub handle: u64,
    /// Empty without a comment.
    pub comment: String,
    pub scope: Scope,
    pub action: Action,
}

/// The packets that a rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// All of TCP, of UDP, or of IPv6.
    Protocol,
    Ipv4,
    Selected,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// A rejection counts as [`Verdict::Drop`].
    Verdict(Verdict),
    Log,
    /// Any other effect, such as that of a verdict map, or none.
    Unknown,
}

/// Returns all chains of the table that contains `base`.
pub fn dump_table(socket: &Socket, base: &BaseChain) -> Result<Chains, RequestError> {
    let family = libc::c_int::from(base.family_number());
    let mut chains = Chains::new();
    let all_chains = request(n::message::GET_CHAIN, family, |_| ());
    socket.dump(&all_chains, |body| chains.extend(decode_chain(body, &base.table)))?;
    let rules = request(n::message::GET_RULE, family, |m| m.string(n::rule::TABLE, &base.table));
    socket.dump(&rules, |body| {
        let Some((name, rule)) = decode_rule(body) else { return };
        let chain = chains.entry(name).or_default();
        // The kernel's use count includes the chain's own rules.
        chain.references = chain.references.saturating_sub(1);
        chain.rules.push(rule);
    })?;
    Ok(chains)
}

fn decode_chain(body: &[u8], table: &str) -> Option<(String, Chain)> {
    let attributes = Attributes(body.get(4..)?);
    let chain = Chain { rules: Vec::new(), references: number(attributes.find(n::chain::USE)?)? };
    let name = text(attributes.find(n::chain::NAME)?);
    (text(attributes.find(n::chain::TABLE)?) == table).then_some((name, chain))
}

/// Returns a rule with the name of its chain. An unknown expression counts as a condition.
fn decode_rule(body: &[u8]) -> Option<(String, Rule)> {
    let attributes = Attributes(body.get(4..)?);
    let handle = u64::from_be_bytes(attributes.find(n::rule::HANDLE)?.try_into().ok()?);
    let mut comment = attributes.find(n::rule::USER_DATA).and_then(comment).unwrap_or_default();
    let mut action = Action::Unknown;
    let mut conditions = Vec::new();
    for (_, expression) in attributes.nested(n::rule::EXPRESSIONS)? {
        let name = text(Attributes(expression).find(n::rule::EXPRESSION_NAME)?);
        let data = Attributes(expression).nested(n::rule::EXPRESSION_DATA).unwrap_or(Attributes(&[]));
        let extension = data.find(n::extension::NAME).map(text).unwrap_or_default();
        match (name.as_str(), extension.as_str()) {
            ("counter", _) => {}
            // iptables-restore writes comments in this form.
            ("match", "comment") => comment = text(data.find(n::extension::INFO)?),
            ("log", _) | ("target", "LOG" | "NFLOG") => action = Action::Log,
            ("reject", _) | ("target", "REJECT") => action = Action::Verdict(Verdict::Drop),
            ("immediate", _) => action = decode_verdict(data).map_or(Action::Unknown, Action::Verdict),
            _ => {
                action = Action::Unknown;
                conditions.push((name, data));
            }
        }
    }
    let rule = Rule { handle, comment, scope: scope(&conditions), action };
    Some((text(attributes.find(n::rule::CHAIN)?), rule))
}

fn scope(conditions: &[(String, Attributes<'_>)]) -> Scope {
    match conditions {
        [] => Scope::All,
        [(first, load), (second, compare)] if first == "meta" && second == "cmp" => {
            let value = compare.nested(n::compare::DATA).and_then(|data| data.find(n::data::VALUE));
            let protocol = value.and_then(|bytes| bytes.first()).map(|byte| libc::c_int::from(*byte));
            match (Attributes::find(*load, n::meta::KEY).and_then(number), protocol) {
                (Some(n::meta::L4PROTO), Some(libc::IPPROTO_TCP | libc::IPPROTO_UDP)) => Scope::Protocol,
                // `reject with icmp` in a table of the family `inet` has this implicit condition.
                (Some(n::meta::NFPROTO), Some(libc::NFPROTO_IPV4)) => Scope::Ipv4,
                (Some(n::meta::NFPROTO), _) => Scope::Protocol,
                _ => Scope::Selected,
            }
        }
        _ => Scope::Selected,
    }
}

fn decode_verdict(immediate: Attributes<'_>) -> Option<Verdict> {
    let verdict = immediate.nested(n::immediate::DATA)?.nested(n::data::VERDICT)?;
    let chain = verdict.find(n::data::VERDICT_CHAIN).map(text);
    match number(verdict.find(n::data::VERDICT_CODE)?)? as i32 {
        n::verdict::ACCEPT => Some(Verdict::Accept),
        n::verdict::DROP => Some(Verdict::Drop),
        n::verdict::RETURN => Some(Verdict::Return),
        n::verdict::JUMP => chain.map(Verdict::Jump),
        n::verdict::GOTO => chain.map(Verdict::Goto),
        _ => None,
    }
}
