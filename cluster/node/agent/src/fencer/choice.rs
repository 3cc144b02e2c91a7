//! Which nodes are this node's witnesses. Pure. The choice affects only availability: any witnesses are safe.

use std::hash::{DefaultHasher, Hash, Hasher};

use fencing::Witness;

use crate::contact::neighbours::Candidate;

/// With three, one witness can fail without stopping a pod in an outage, and without holding up a failover.
const WITNESSES: usize = 3;

/// Sorts the better witnesses first. Those in the node's own zone may fail together with it. The hash spreads the load.
pub fn rank(node_name: &str, candidates: &mut [Candidate]) {
    candidates.sort_by_cached_key(|candidate| {
        let mut hasher = DefaultHasher::new();
        (node_name, &candidate.witness.node).hash(&mut hasher);
        (candidate.is_server, candidate.is_tunneled, candidate.shares_zone, hasher.finish())
    });
}

/// Returns the best of the ranked candidates that respond.
///
/// Machines of servers are used only if there are no others: they are down in the outages that witnesses must bridge.
pub fn choose(ranked: &[Candidate], responds: impl Fn(&Witness) -> bool) -> Vec<Witness> {
    let mut responding = ranked.iter().filter(|candidate| responds(&candidate.witness)).peekable();
    let is_server = responding.peek().is_some_and(|best| best.is_server);
    let alike = responding.filter(|candidate| candidate.is_server == is_server).take(WITNESSES);
    let mut chosen: Vec<Witness> = alike.map(|candidate| candidate.witness.clone()).collect();
    chosen.sort();
    chosen
}

/// Returns the candidates to try in a round, beside the chosen ones. All get their turn while the choice could be better.
pub fn trials(ranked: &[Candidate], chosen: &[Witness], round: usize) -> Vec<Witness> {
    let (current, others): (Vec<_>, Vec<_>) =
        ranked.iter().partition(|candidate| chosen.contains(&candidate.witness));
    let has_servers_only = current.iter().all(|candidate| candidate.is_server);
    let has_room = current.len() < WITNESSES;
    let is_gain = |other: &&Candidate| {
        if other.is_server { has_servers_only && has_room } else { has_servers_only || has_room }
    };
    let gains: Vec<&Candidate> = others.into_iter().filter(is_gain).collect();
    let turn = gains.chunks(WITNESSES).nth(round % gains.len().div_ceil(WITNESSES).max(1));
    turn.into_iter().flatten().map(|candidate| candidate.witness.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Capital letters are servers, and `z` shares the zone.
    fn candidates(names: &str) -> Vec<Candidate> {
        let candidate = |name: char| Candidate {
            witness: Witness { node: name.into(), address: ([10, 0, 0, name as u8], 10250).into() },
            is_server: name.is_uppercase(),
            shares_zone: name == 'z',
            is_reachable: true,
            is_tunneled: false,
        };
        names.chars().map(candidate).collect()
    }

    fn names(witnesses: Vec<Witness>) -> String {
        witnesses.into_iter().map(|witness| witness.node).collect()
    }

    #[test]
    fn witnesses_respond_and_do_not_fail_with_the_servers_or_the_node() {
        for (all, responding, expected) in [
            ("ab", "", ""),
            ("zabc", "zabc", "abc"),
            ("zabc", "zab", "abz"),
            ("ABCa", "ABCa", "a"),
            ("ABa", "AB", "AB"),
        ] {
            let mut ranked = candidates(all);
            rank("n", &mut ranked);
            assert_eq!(
                names(choose(&ranked, |witness| responding.contains(&witness.node))),
                expected,
                "{all} {responding}"
            );
        }
    }

    #[test]
    fn candidates_are_tried_in_turn_while_they_would_be_a_gain() {
        for (all, chosen, expected) in [
            ("", "", ["", "", ""]),
            ("abcdA", "", ["abc", "dA", "abc"]),
            ("abcdA", "abc", ["", "", ""]),
            ("abA", "a", ["b", "b", "b"]),
            ("aABCD", "ABC", ["a", "a", "a"]),
        ] {
            let current = choose(&candidates(chosen), |_| true);
            assert_eq!(
                [0, 1, 2].map(|round| names(trials(&candidates(all), &current, round))),
                expected,
                "{all} {chosen}"
            );
        }
    }
}
