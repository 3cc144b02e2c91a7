//! Finds the point at which a firewall drops all packets that no rule has selected. Pure.

use crate::kernel::nft::{Action, BaseChain, Chains, Rule, Scope, Verdict};

/// The kernel's limit of nested jumps.
const MAX_DEPTH: u8 = 16;

/// Position for new rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub chain: String,
    /// Handle of the next rule; `None` at the end of the chain.
    pub before: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum DefaultDrop {
    /// Rules at this place precede only the default, and apply only to the packets of the base chain.
    At(Place),
    /// It follows selective rules in a chain that other chains use, too. No place is safe.
    Shared,
}

/// The way in which unselected packets leave a chain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exit {
    Accept,
    Drop,
    Return,
}

/// Returns `None` if the chain accepts packets by default.
pub fn find(base: &BaseChain, chains: &Chains) -> Option<DefaultDrop> {
    let (exit, place) = follow(chains, &base.name, 0)?;
    let drops = exit == Exit::Drop || (exit == Exit::Return && base.drops);
    drops.then(|| place.map_or(DefaultDrop::Shared, DefaultDrop::At))
}

/// Follows the unconditional rules of a chain. Returns its exit, and the safe place before it, if there is one.
fn follow(chains: &Chains, name: &str, depth: u8) -> Option<(Exit, Option<Place>)> {
    let rules = &chains.get(name).filter(|_| depth <= MAX_DEPTH)?.rules;
    let place = |end: usize| {
        let start =
            rules[..end].iter().rposition(|rule| !is_part_of_default(rule)).map_or(0, |last| last + 1);
        Some(Place { chain: name.to_owned(), before: rules.get(start).map(|rule| rule.handle) })
    };
    for (index, rule) in rules.iter().enumerate() {
        let Action::Verdict(verdict) = &rule.action else { continue };
        match verdict {
            // A chain that returns some packets and drops the rest is a selective rule of its caller.
            Verdict::Return if depth > 0 && rule.scope != Scope::All => return Some((Exit::Return, None)),
            Verdict::Drop if rule.scope == Scope::Ipv4 && rules[index..].iter().all(is_part_of_default) => {
                return Some((Exit::Drop, place(index)));
            }
            _ if rule.scope != Scope::All => {}
            Verdict::Accept => return Some((Exit::Accept, None)),
            Verdict::Drop => return Some((Exit::Drop, place(index))),
            Verdict::Return => return Some((Exit::Return, place(index))),
            Verdict::Jump(target) | Verdict::Goto(target) => {
                let (exit, inner) = follow(chains, target, depth + 1)?;
                if exit == Exit::Return && matches!(verdict, Verdict::Jump(_)) {
                    continue;
                }
                let target = chains.get(target)?;
                let accepts = |rule: &Rule| rule.action == Action::Verdict(Verdict::Accept);
                let can_skip = target.rules.iter().all(|rule| is_part_of_default(rule) || accepts(rule));
                return Some((
                    exit,
                    if can_skip { place(index) } else { inner.filter(|_| target.references == 1) },
                ));
            }
        }
    }
    Some((Exit::Return, place(rules.len())))
}

/// Returns whether a rule only logs, or drops without selecting: many firewalls end with one rejection for each protocol.
fn is_part_of_default(rule: &Rule) -> bool {
    rule.action == Action::Log
        || (rule.action == Action::Verdict(Verdict::Drop) && rule.scope != Scope::Selected)
}
