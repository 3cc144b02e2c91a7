//! Chooses the entries that go when the history exceeds its limits. Pure.
//!
//! A deletion and those that followed from it are a unit, which stays or goes as a whole. Only its core can stay alone: the
//! entries that lead to the data of volumes. The `contents` of the namespace then show the loss.
//!
//! Above seven eighths of its size, the history is trimmed to about three quarters. Short-lived namespaces go before long-lived ones.
//! Shares are reserved for the newest entries, for quiet namespaces, and for deleted namespaces of different lifetimes. The namespace
//! that was deleted last can displace others that lived up to about ten times as long.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use crate::history::cascade::{LinkKind, Relations, links};
use crate::history::entries::MAX_ENTRIES;

/// Lifetime from which a namespace is long-lived, in seconds.
const LONG_LIFETIME: u64 = 3600;
/// Lifetime beyond which all namespaces have the same rank, in seconds.
const MAX_LIFETIME: u64 = 7 * 86_400;
/// Number of ranks by which the latest deletion may be below a long-lived namespace that it displaces.
const SIMILAR_RANKS: u32 = 3;

/// The cost and the value of an entry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weight {
    pub bytes: u64,
    /// Seconds for which a deleted namespace, definition, claim or volume has existed.
    pub lifetime: u64,
    /// Set for the deletion of a claim or volume whose data may still exist, and of a namespace that is still deleting claims.
    pub has_data: bool,
}

/// Positions of entries.
#[derive(Debug, Default)]
pub(super) struct TrimPlan {
    /// The oldest first, so that an interrupted trim leaves no deletion without its dependants.
    pub removed: Vec<usize>,
    /// Deletions that stay, while the next deletion with their name goes.
    pub superseded: Vec<usize>,
    /// The newest entry that undo could have used, and that goes for lack of space.
    pub newest_lost: Option<usize>,
}

/// Returns the size above which entries go. The rest of the limit is for the writes between two trims.
pub(super) fn threshold(max_bytes: u64) -> u64 {
    max_bytes / 8 * 7
}

/// Plans a trim, given all entries with the oldest first.
pub(super) fn plan(entries: &[Relations<'_>], weights: &[Weight], max_bytes: u64) -> TrimPlan {
    let (roots, is_core) = group(entries, weights);
    let mut units = units(entries, weights, &roots, &is_core);
    let mut counts: HashMap<&str, usize> = HashMap::with_capacity(entries.len());
    let mut candidates = Vec::new();
    for (at, entry) in entries.iter().enumerate().rev() {
        let count = counts.entry(entry.key.object).or_default();
        *count += 1;
        let unit = &units[at];
        let is_exempt = unit.is_container || unit.core_bytes > 0 || unit.bytes > weights[at].bytes;
        if roots[at] == at && (*count <= MAX_ENTRIES || is_exempt) {
            candidates.push(at);
        }
    }
    if candidates.iter().map(|at| units[*at].bytes).sum::<u64>() > threshold(max_bytes) {
        drop_obsolete(entries, &mut candidates);
        allot(&mut units, &candidates, max_bytes);
    } else {
        candidates.iter().for_each(|at| units[*at].kept_bytes = units[*at].bytes);
    }
    let is_kept = |at: usize| {
        let unit = &units[roots[at]];
        unit.kept_bytes == unit.bytes || (is_core[at] && unit.kept_bytes > 0)
    };
    let newest_lost = candidates.into_iter().find(|at| units[*at].kept_bytes < units[*at].bytes);
    let mut superseded = superseded(entries, is_kept);
    superseded.retain(|at| roots[*at] == *at || is_core[*at]);
    TrimPlan { removed: (0..entries.len()).filter(|at| !is_kept(*at)).collect(), superseded, newest_lost }
}

/// Returns for each entry the first one of its unit, and whether it belongs to the core.
fn group(entries: &[Relations<'_>], weights: &[Weight]) -> (Vec<usize>, Vec<bool>) {
    let links = links(entries);
    let mut roots: Vec<_> = (0..entries.len()).collect();
    let mut is_core: Vec<_> = weights.iter().map(|weight| weight.has_data).collect();
    for link in &links {
        let [a, b] = [link.cause, link.effect].map(|at| find_root(&mut roots, at));
        roots[a.max(b)] = a.min(b);
        is_core[link.cause] |= link.kind == LinkKind::Container && weights[link.effect].has_data;
    }
    // Dependants are not counted, so their loss would not show.
    for link in links.iter().filter(|link| link.kind == LinkKind::Owner) {
        is_core[link.effect] |= is_core[link.cause];
    }
    ((0..entries.len()).map(|at| find_root(&mut roots, at)).collect(), is_core)
}

/// The `find` of a union-find structure, with path halving.
fn find_root(parents: &mut [usize], mut at: usize) -> usize {
    while parents[at] != at {
        parents[at] = parents[parents[at]];
        at = parents[at];
    }
    at
}

#[derive(Default)]
struct Unit<'e> {
    tenant: &'e str,
    /// Set if it has the deletion of a namespace or definition.
    is_container: bool,
    lifetime: u64,
    bytes: u64,
    core_bytes: u64,
    /// Zero, `core_bytes` or `bytes`.
    kept_bytes: u64,
}

impl Unit<'_> {
    /// Returns the order of magnitude of the lifetime.
    fn rank(&self) -> u32 {
        self.lifetime.clamp(1, MAX_LIFETIME).ilog2()
    }
}

/// Returns each unit at the position of its first entry. The other positions have empty units.
fn units<'e>(
    entries: &[Relations<'e>],
    weights: &[Weight],
    roots: &[usize],
    is_core: &[bool],
) -> Vec<Unit<'e>> {
    let mut units: Vec<_> =
        entries.iter().map(|entry| Unit { tenant: entry.key.tenant(), ..Unit::default() }).collect();
    for (at, (entry, weight)) in entries.iter().zip(weights).enumerate() {
        let unit = &mut units[roots[at]];
        unit.is_container |= entry.key.verb == "delete" && entry.key.is_for_container();
        unit.lifetime = unit.lifetime.max(weight.lifetime);
        unit.bytes += weight.bytes;
        unit.core_bytes += if is_core[at] { weight.bytes } else { 0 };
    }
    units
}

/// Removes the creations and updates in namespaces that were deleted afterwards: they cannot be undone.
fn drop_obsolete(entries: &[Relations<'_>], newest_first: &mut Vec<usize>) {
    let mut deleted = HashSet::new();
    newest_first.retain(|at| {
        let key = entries[*at].key;
        if key.verb == "delete" && key.is_for_namespace() {
            deleted.insert(key.name);
        }
        !(matches!(key.verb, "create" | "update") && deleted.contains(key.tenant()))
    });
}

/// Divides the space among the units. The first steps have a limited share, so that no kind of churn displaces all else.
fn allot(units: &mut [Unit<'_>], newest_first: &[usize], max_bytes: u64) {
    let select = |order: &[usize], test: fn(&Unit<'_>) -> bool| -> Vec<usize> {
        order.iter().copied().filter(|at| test(&units[*at])).collect()
    };
    let mut by_rank = select(newest_first, |unit| unit.is_container || unit.core_bytes > 0);
    by_rank.sort_by_key(|at| Reverse(units[*at].rank()));
    // Of equally short lives, the one that preceded the churn comes first.
    let mut by_seniority = by_rank.clone();
    by_seniority
        .sort_by_key(|at| (Reverse(units[*at].rank()), (units[*at].lifetime < LONG_LIFETIME).then_some(*at)));
    let seniors = select(&by_seniority, |unit| unit.is_container);
    let long_lived = select(&seniors, |unit| unit.lifetime >= LONG_LIFETIME);
    let latest = newest_first.iter().copied().find(|at| units[*at].is_container);
    let similar = latest.map_or(0, |at| units[at].rank() + SIMILAR_RANKS);
    let much_older = long_lived.partition_point(|at| units[*at].rank() > similar);
    let of_each_rank = round_robin(units, &seniors);
    let fair = fair_order(units, newest_first);
    let others = select(&fair, |unit| !unit.is_container);
    // Only single large units take the history beyond the target, so that trims are rare.
    let (all, target) = (threshold(max_bytes), max_bytes / 4 * 3);
    let mut space = Space { units, used: 0, limit: all };
    space.keep(Part::Core, &by_seniority, all / 4);
    space.keep(Part::Whole, seniors.first().copied().as_slice(), all);
    space.keep(Part::Whole, &fair, all / 16);
    space.keep(Part::Whole, newest_first, all / 16);
    space.keep_until(&long_lived[..much_older], target.saturating_sub(all / 8));
    space.keep(Part::Whole, &of_each_rank, all / 8);
    space.keep(Part::Core, &by_rank, target.saturating_sub(space.used));
    space.keep(Part::Whole, latest.as_slice(), all);
    space.keep_until(&long_lived, target.saturating_sub(all / 8));
    space.limit = target;
    space.keep(Part::Whole, &long_lived, all);
    space.keep(Part::Whole, &others, all / 8);
    space.keep(Part::Whole, &by_rank, all);
    space.keep(Part::Whole, &others, all);
}

/// Returns the first unit of each rank, then the second, and so on, so that churn of one lifetime leaves space for the others.
fn round_robin(units: &[Unit<'_>], by_rank: &[usize]) -> Vec<usize> {
    let ranks = by_rank.chunk_by(|a, b| units[*a].rank() == units[*b].rank());
    let mut order: Vec<_> = ranks.flat_map(|rank| rank.iter().enumerate()).collect();
    order.sort_by_key(|(turn, _)| *turn);
    order.into_iter().map(|(_, at)| *at).collect()
}

/// Orders units so that every namespace gets the same space for its newest ones. A deleted namespace counts on its own.
fn fair_order(units: &[Unit<'_>], newest_first: &[usize]) -> Vec<usize> {
    let mut tenants: HashMap<&str, u64> = HashMap::new();
    let mut order = Vec::new();
    for &at in newest_first {
        let unit = &units[at];
        let mut own = 0;
        let used = if unit.is_container { &mut own } else { tenants.entry(unit.tenant).or_default() };
        *used += unit.bytes;
        order.push((*used, at));
    }
    order.sort_by_key(|(used, _)| *used);
    order.into_iter().map(|(_, at)| at).collect()
}

#[derive(Clone, Copy, PartialEq)]
enum Part {
    Core,
    Whole,
}

struct Space<'s, 'e> {
    units: &'s mut [Unit<'e>],
    used: u64,
    limit: u64,
}

impl Space<'_, '_> {
    /// Keeps whole units until `goal` bytes are used. The last one may exceed the goal.
    fn keep_until(&mut self, order: &[usize], goal: u64) {
        for &at in order {
            if self.used < goal {
                self.keep(Part::Whole, &[at], self.limit);
            }
        }
    }

    /// Keeps the units that fit into `share` more bytes. An ordinary unit does not overtake a newer one of its namespace.
    fn keep(&mut self, part: Part, order: &[usize], share: u64) {
        let limit = self.limit.min(self.used.saturating_add(share));
        let mut full = HashSet::new();
        for &at in order {
            let unit = &mut self.units[at];
            let wanted = if part == Part::Core { unit.core_bytes } else { unit.bytes };
            let more = wanted.saturating_sub(unit.kept_bytes);
            let is_ordinary = part == Part::Whole && !unit.is_container;
            if is_ordinary && full.contains(unit.tenant) {
                continue;
            }
            if self.used + more <= limit {
                self.used += more;
                unit.kept_bytes += more;
            } else if is_ordinary {
                full.insert(unit.tenant);
            }
        }
    }
}

fn superseded(entries: &[Relations<'_>], is_kept: impl Fn(usize) -> bool) -> Vec<usize> {
    let mut lost = HashSet::new();
    let mut found = Vec::new();
    for (at, entry) in entries.iter().enumerate().rev().filter(|(_, entry)| entry.key.verb == "delete") {
        if !is_kept(at) {
            lost.insert(entry.key.object);
        } else if lost.remove(entry.key.object) {
            found.push(at);
        }
    }
    found
}
