//! Desired state of the kernel's table, and the deltas between two states. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use super::service::{Backend, Frontend, Masquerade, ServiceRules, Target};
use crate::Protocol;
use crate::addresses::family::{Address, Family};

/// Owner of frontends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    Service {
        namespace: String,
        name: String,
    },
    /// Host ports of the pod with this uid.
    Pod(String),
}

/// Clients to which a frontend applies; see [`ServiceRules`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    Inside,
    Outside,
    /// All clients that connect to an address of this node.
    HostPort,
}

/// Key in the kernel's maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot {
    pub scope: Scope,
    pub frontend: Frontend,
}

/// Properties that determine a balancing chain. Frontends of the same class share a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Class {
    pub family: Family,
    pub scope: Scope,
    pub any_address: bool,
    pub masquerade: Masquerade,
    pub affinity_seconds: Option<u32>,
    pub endpoints: u32,
}

/// Value of a slot: its target, and the numbers that identify the target's parts in the kernel's maps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstalledTarget {
    pub target: Target,
    /// Number of the class; [`DROPPED`] for a target that is not balanced.
    pub class_id: u32,
    /// Numbers of the endpoints, in their order; only with session affinity. A number is never reused for
    /// another endpoint.
    pub endpoint_ids: Vec<u32>,
}

/// Class number of dropped traffic.
pub const DROPPED: u32 = 0;

/// Difference between two states of the kernel's table. Classes are given with their numbers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Delta {
    pub slots: BTreeMap<Slot, (Option<InstalledTarget>, Option<InstalledTarget>)>,
    pub new_classes: BTreeMap<Class, u32>,
    pub old_classes: BTreeMap<Class, u32>,
    pub new_local: BTreeSet<IpAddr>,
    pub old_local: BTreeSet<IpAddr>,
}

impl Delta {
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.new_local.is_empty() && self.old_local.is_empty()
    }

    /// Returns whether UDP frontends change, so that flows may be stale.
    pub fn changes_udp(&self) -> bool {
        self.slots.keys().any(|s| s.frontend.protocol == Protocol::Udp)
    }
}

/// Desired state of the table.
#[derive(Debug, Default)]
pub struct State {
    owners: HashMap<Owner, ServiceRules>,
    slots: HashMap<Slot, Claims>,
    classes: HashMap<Class, Chain>,
    /// Number of owners with this endpoint on this node.
    local: HashMap<IpAddr, usize>,
    /// Last number assigned to a class or an endpoint.
    last_id: u32,
}

/// The chain of a class.
#[derive(Clone, Copy, Debug)]
struct Chain {
    id: u32,
    /// Number of slots that lead to it.
    users: usize,
}

/// An owner's claim to a slot. The smallest one wins: an assigned address before one of `externalIPs`, then the older
/// Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    is_external: bool,
    created_s: i64,
    owner: Owner,
}

impl Claim {
    fn new(owner: &Owner, rules: &ServiceRules, slot: Slot) -> Claim {
        let is_external = !rules.assigned_ips.contains(&slot.frontend.address);
        Claim { is_external, created_s: rules.created_s, owner: owner.clone() }
    }
}

/// All claims to a slot, and its value: the target of the smallest claim, with its numbers in the kernel.
#[derive(Debug, Default)]
struct Claims {
    targets: BTreeMap<Claim, Target>,
    effective: Option<InstalledTarget>,
}

impl State {
    /// Replaces the rules of the given owners (`None` removes them) and returns the resulting delta.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (Owner, Option<ServiceRules>)>) -> Delta {
        let mut changed = BTreeSet::new();
        let mut local_before: BTreeMap<IpAddr, bool> = BTreeMap::new();
        for (owner, rules) in changes {
            self.set_rules(owner, rules, &mut changed, &mut local_before);
        }
        let mut delta = Delta::default();
        let mut classes_before: BTreeMap<Class, Option<u32>> = BTreeMap::new();
        // The owner of a frontend decides in both scopes.
        let inside = changed.iter().filter(|slot| slot.scope == Scope::Inside);
        let outside: Vec<Slot> = inside.map(|slot| Slot { scope: Scope::Outside, ..*slot }).collect();
        changed.extend(outside.into_iter().filter(|slot| self.slots.contains_key(slot)));
        for slot in changed {
            self.update_slot(slot, &mut delta, &mut classes_before);
        }
        for (class, before) in classes_before {
            let now = self.classes.get(&class).map(|chain| chain.id);
            if before != now {
                delta.old_classes.extend(before.map(|id| (class, id)));
                delta.new_classes.extend(now.map(|id| (class, id)));
            }
        }
        for (address, was_local) in local_before {
            match (was_local, self.local.contains_key(&address)) {
                (false, true) => delta.new_local.insert(address),
                (true, false) => delta.old_local.insert(address),
                _ => continue,
            };
        }
        delta
    }

    /// Returns the delta between an empty table and this state.
    pub fn full_delta(&self) -> Delta {
        let slots = self
            .slots
            .iter()
            .filter_map(|(slot, claims)| Some((*slot, (None, Some(claims.effective.clone()?)))));
        Delta {
            slots: slots.collect(),
            new_classes: self.classes.iter().map(|(class, chain)| (*class, chain.id)).collect(),
            new_local: self.local.keys().copied().collect(),
            ..Delta::default()
        }
    }

    /// Returns the target in force for a frontend.
    pub fn target(&self, scope: Scope, frontend: Frontend) -> Option<&Target> {
        Some(&self.slots.get(&Slot { scope, frontend })?.effective.as_ref()?.target)
    }

    /// Returns the number of frontends that have claims.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    fn set_rules(
        &mut self,
        owner: Owner,
        rules: Option<ServiceRules>,
        changed: &mut BTreeSet<Slot>,
        local_before: &mut BTreeMap<IpAddr, bool>,
    ) {
        let old = self.owners.remove(&owner).unwrap_or_default();
        let new = rules.unwrap_or_default();
        if old == new {
            if !new.is_empty() {
                self.owners.insert(owner, old);
            }
            return;
        }
        for slot in slots(&old).map(|(slot, _)| slot) {
            if let Some(claims) = self.slots.get_mut(&slot) {
                claims.targets.remove(&Claim::new(&owner, &old, slot));
                changed.insert(slot);
            }
        }
        for (slot, target) in slots(&new) {
            let claim = Claim::new(&owner, &new, slot);
            self.slots.entry(slot).or_default().targets.insert(claim, target.clone());
            changed.insert(slot);
        }
        for &address in old.local_endpoints.iter().chain(&new.local_endpoints) {
            local_before.entry(address).or_insert_with(|| self.local.contains_key(&address));
        }
        new.local_endpoints.iter().for_each(|&a| increment(&mut self.local, a));
        old.local_endpoints.iter().for_each(|a| decrement(&mut self.local, a));
        if !new.is_empty() {
            self.owners.insert(owner, new);
        }
    }

    /// Puts the winning target in force.
    fn update_slot(
        &mut self,
        slot: Slot,
        delta: &mut Delta,
        classes_before: &mut BTreeMap<Class, Option<u32>>,
    ) {
        let Some(claims) = self.slots.get_mut(&slot) else { return };
        let old = claims.effective.take();
        let is_unclaimed = claims.targets.is_empty();
        let new_target =
            self.winner(slot).map(|target| with_stable_order(old.as_ref().map(|o| &o.target), target));
        if is_unclaimed {
            self.slots.remove(&slot);
        }
        if old.as_ref().map(|o| &o.target) == new_target.as_ref() {
            if let Some(claims) = self.slots.get_mut(&slot) {
                claims.effective = old;
            }
            return;
        }
        let old_class = old.as_ref().and_then(|o| class_of(slot, &o.target));
        let new_class = new_target.as_ref().and_then(|target| class_of(slot, target));
        for class in old_class.iter().chain(&new_class) {
            classes_before.entry(*class).or_insert_with(|| self.classes.get(class).map(|chain| chain.id));
        }
        let class_id = new_class.map_or(DROPPED, |class| self.acquire_class(class, classes_before[&class]));
        old_class.iter().for_each(|class| self.release_class(class));
        let new = new_target.map(|target| {
            let endpoint_ids = self.endpoint_ids(old.as_ref(), &target);
            InstalledTarget { target, class_id, endpoint_ids }
        });
        if let Some(claims) = self.slots.get_mut(&slot) {
            claims.effective = new.clone();
        }
        delta.slots.insert(slot, (old, new));
    }

    /// Returns the target of the smallest claim. For clients outside, only the winner for those inside can have one.
    fn winner(&self, slot: Slot) -> Option<&Target> {
        let targets = &self.slots.get(&slot)?.targets;
        let inside =
            (slot.scope == Scope::Outside).then(|| self.slots.get(&Slot { scope: Scope::Inside, ..slot }));
        match inside.flatten().and_then(|inside| inside.targets.keys().next()) {
            Some(claim) => targets.get(claim),
            None => targets.values().next(),
        }
    }

    /// Returns the numbers of a target's endpoints if it has session affinity; remaining endpoints keep
    /// theirs.
    fn endpoint_ids(&mut self, old: Option<&InstalledTarget>, target: &Target) -> Vec<u32> {
        let Target::Balance(Backend { endpoints, affinity_seconds: Some(_), .. }) = target else {
            return Vec::new();
        };
        let known: HashMap<SocketAddr, u32> = match old {
            Some(InstalledTarget { target: Target::Balance(b), endpoint_ids, .. }) => {
                b.endpoints.iter().copied().zip(endpoint_ids.iter().copied()).collect()
            }
            _ => HashMap::new(),
        };
        endpoints.iter().map(|e| known.get(e).copied().unwrap_or_else(|| self.next_id())).collect()
    }

    /// `in_kernel`: the number of the class before this update. Its chain stays if one slot leaves it and another one takes it.
    fn acquire_class(&mut self, class: Class, in_kernel: Option<u32>) -> u32 {
        let known = self.classes.get(&class).map(|chain| chain.id).or(in_kernel);
        let id = known.unwrap_or_else(|| self.next_id());
        self.classes.entry(class).or_insert(Chain { id, users: 0 }).users += 1;
        id
    }

    fn release_class(&mut self, class: &Class) {
        if let Some(chain) = self.classes.get_mut(class) {
            chain.users -= 1;
            if chain.users == 0 {
                self.classes.remove(class);
            }
        }
    }

    /// Returns a new number. Four billion of them outlast any process.
    fn next_id(&mut self) -> u32 {
        self.last_id = self.last_id.checked_add(1).unwrap_or(1);
        self.last_id
    }
}

/// Returns the class of a slot with this target.
pub fn class_of(slot: Slot, target: &Target) -> Option<Class> {
    let Target::Balance(backend) = target else { return None };
    Some(Class {
        family: slot.frontend.address.family(),
        scope: slot.scope,
        any_address: slot.frontend.address.is_unspecified(),
        masquerade: backend.masquerade,
        affinity_seconds: backend.affinity_seconds,
        endpoints: backend.endpoints.len() as u32,
    })
}

fn slots(rules: &ServiceRules) -> impl Iterator<Item = (Slot, &Target)> {
    let scoped =
        |scope| move |(frontend, target): (&Frontend, _)| (Slot { scope, frontend: *frontend }, target);
    let inside = rules.inside.iter();
    let outside = rules.outside.iter();
    let services = inside.map(scoped(Scope::Inside)).chain(outside.map(scoped(Scope::Outside)));
    services.chain(rules.host_ports.iter().map(scoped(Scope::HostPort)))
}

/// Orders the endpoints of `new` so that as many as possible keep their index.
fn with_stable_order(current: Option<&Target>, new: &Target) -> Target {
    let (Some(Target::Balance(current)), Target::Balance(new)) = (current, new) else {
        return new.clone();
    };
    let new_endpoints: BTreeSet<SocketAddr> = new.endpoints.iter().copied().collect();
    let mut ordered: Vec<Option<SocketAddr>> = vec![None; new_endpoints.len()];
    for (slot, endpoint) in ordered.iter_mut().zip(&current.endpoints) {
        *slot = Some(*endpoint).filter(|e| new_endpoints.contains(e));
    }
    let kept: BTreeSet<SocketAddr> = ordered.iter().flatten().copied().collect();
    let mut added = new_endpoints.difference(&kept).copied();
    let endpoints = ordered.into_iter().filter_map(|endpoint| endpoint.or_else(|| added.next())).collect();
    Target::Balance(Backend { endpoints, ..new.clone() })
}

fn increment<K: std::hash::Hash + Eq>(counts: &mut HashMap<K, usize>, key: K) {
    *counts.entry(key).or_default() += 1;
}

fn decrement<K: std::hash::Hash + Eq>(counts: &mut HashMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}
