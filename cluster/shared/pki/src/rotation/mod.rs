//! Rotation of the CAs and of the service accounts' signing key without downtime. Pure: decides on the next step.
//!
//! The agreed state is stored in the ConfigMap `kube-system/trireme-certificate-authorities`: for each kind of key
//! the list of trusted fingerprints, the issuing one first. Every server makes its files and its memory agree with
//! that list, and reports its keys in a ConfigMap of its own (`kube-system/trireme-server-ID`). A controller changes the
//! lists, one step at a time:
//!
//! ```text
//! Stable        [old]        no rotation, until a CA is about to expire or an administrator orders one
//! Distributing  [old, new]   the new key is trusted, but does not issue certificates yet
//! Overlapping   [new, old]   the new key issues, all certificates are renewed; the old key is still trusted
//! Stable        [new]
//! ```
//!
//! The next step is taken when every member of the store (voters and learners) has reported the current list, every
//! Ready node and the `kube-root-ca.crt` of every namespace include it, and the duration of the step has passed. So
//! at every moment each side trusts the certificates that any other side presents. A server that is down delays the
//! rotation, but nothing else; the rotation continues when the server is back or was removed. The controller may fail at
//! any point: the agreed state is in the store, and each server's keys are in its files.
//!
//! Private keys are never stored in plain text. The controller creates new keys in the files of its server. The other
//! members request them, and receive them encrypted for themselves (see [`seal`]). They are sent through the store
//! instead of a direct connection because only members can read it, because servers do not have to reach each other's
//! API address, and because sealed keys stay available if their sender fails. If that server is lost before another
//! member has the keys, nothing has been issued with them, and new ones are created.
//!
//! The agreed state never goes back: each server stores the last one beside its keys. If a restored snapshot is older
//! than the last steps, keys that it does not contain are not removed; instead the last agreed state is written
//! again.

pub(crate) mod change;
pub(crate) mod seal;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::x509::inspect::CertificateInfo;
use seal::{KeyRequest, SealedKeys};

/// Remaining validity at which a CA is replaced: more than the validity of the certificates that it issues.
const CA_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 365 * 2);
/// Default duration of the first step: pods see a changed bundle within a minute or two, but some programs rarely
/// read it again.
pub const DISTRIBUTE_SECONDS: u64 = 24 * 3600;
/// Default overlap: until every certificate issued by the old CA has expired.
pub const GRACE_SECONDS: u64 = 366 * 24 * 3600;

/// Kind of key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The cluster CA, for servers, clients and nodes.
    Ca,
    /// The CA of the Raft peers.
    PeerCa,
    /// The signing key of service-account tokens.
    ServiceAccount,
    /// The CA of front proxies, which authenticate users in request headers.
    FrontProxyCa,
}

/// Fingerprints of the trusted keys, the issuing one first.
pub type Fingerprints = BTreeMap<Kind, Vec<String>>;

/// Returns whether a server's keys agree with the state. A state written by an earlier release does not contain every
/// kind.
pub fn conforms(own: &Fingerprints, agreed: &Fingerprints) -> bool {
    agreed.iter().all(|(kind, list)| own.get(kind) == Some(list))
}

/// Phase of a rotation, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The new keys are distributed and trusted.
    Distributing,
    /// The new keys issue certificates; the old ones are still trusted.
    Overlapping,
    /// No rotation is in progress.
    #[default]
    Stable,
}

/// State that the members have agreed on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub phase: Phase,
    /// Start of the phase.
    pub since: Timestamp,
    /// Number of the rotation.
    pub number: u64,
    #[serde(rename = "holds")]
    pub fingerprints: Fingerprints,
    #[serde(default)]
    pub distribute_seconds: u64,
    #[serde(default)]
    pub grace_seconds: u64,
    /// Sealed keys, by member.
    #[serde(rename = "boxes", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sealed_keys: BTreeMap<u64, SealedKeys>,
    /// Condition that the next step waits for, as readable text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<String>,
}

/// An administrator's order to rotate keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Order {
    /// Keys to replace. Empty: finish the rotation in progress as soon as all servers and nodes are ready.
    pub kinds: Vec<Kind>,
    /// Minimum time in seconds for which new keys are trusted before they issue certificates.
    pub distribute_seconds: Option<u64>,
    /// Minimum time in seconds for which old keys stay trusted afterwards.
    pub grace_seconds: Option<u64>,
}

/// A server's report about its keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub member: u64,
    pub server: String,
    #[serde(rename = "holds")]
    pub fingerprints: Fingerprints,
    #[serde(rename = "want", default, skip_serializing_if = "Option::is_none")]
    pub key_request: Option<KeyRequest>,
    /// Certificates that it presents, and its CAs.
    pub certificates: Vec<CertificateInfo>,
}

/// A node's report in the annotation [`NODE_ANNOTATION`] of its Node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeReport {
    /// Fingerprints of the trusted CAs.
    pub trusts: Vec<String>,
    /// Certificates that it presents.
    pub certificates: Vec<CertificateInfo>,
}

/// ConfigMap in `kube-system` with the agreed state.
pub const STATE_CONFIG_MAP: &str = "trireme-certificate-authorities";
/// Name prefix of the ConfigMaps in which servers report their keys; the member ID follows.
pub const REPORT_PREFIX: &str = "trireme-server-";

/// Parses the field `report` of the ConfigMap with this name. Returns the member ID and the report.
pub fn parse_report(config_map: &str, text: &str) -> Option<(u64, Report)> {
    let id: u64 = config_map.strip_prefix(REPORT_PREFIX)?.parse().ok()?;
    let report: Report = serde_json::from_str(text).ok()?;
    (report.member == id).then_some((id, report))
}

/// Annotation in which a node's agent reports its certificates.
pub const NODE_ANNOTATION: &str = "trireme.io/certificates";

/// Input of the controller's decision.
#[derive(Default)]
pub struct RotationInput {
    /// Keys of the server on which the controller runs.
    pub own: Fingerprints,
    /// Addresses of the store's members, by ID.
    pub members: BTreeMap<u64, String>,
    pub reports: BTreeMap<u64, Report>,
    /// Ready nodes that report their certificates.
    pub nodes: BTreeMap<String, NodeReport>,
    /// Namespaces whose `kube-root-ca.crt` is outdated.
    pub outdated_namespaces: Vec<String>,
    /// Common name of the issuing CA in the agreed state.
    pub issuer: String,
    /// Expiration of the issuing CAs.
    pub ca_expirations: BTreeMap<Kind, Timestamp>,
}

/// Next step of the controller.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Store this state.
    StoreState(State),
    /// Create new keys of these kinds, then start distributing them.
    CreateKeys(Order),
    /// Wait, for these reasons if a rotation is in progress.
    Wait(Vec<String>),
}

/// Decides on the next step.
pub fn plan(state: Option<&State>, order: Option<&Order>, facts: &RotationInput, now: Timestamp) -> Step {
    let Some(state) = state else { return Step::StoreState(initial_state(facts, 0, now)) };
    if are_keys_lost(state, facts) {
        return match state.phase {
            // Nothing was issued with keys that no server has: they are replaced by new ones.
            Phase::Distributing if has_issuing_keys(state, facts) => Step::CreateKeys(Order {
                kinds: kinds_in_rotation(state),
                distribute_seconds: Some(state.distribute_seconds),
                grace_seconds: Some(state.grace_seconds),
            }),
            // The cluster was recreated with other keys.
            _ => Step::StoreState(initial_state(facts, state.number + 1, now)),
        };
    }
    match state.phase {
        Phase::Stable => plan_stable(state, order, facts, now),
        Phase::Distributing => {
            let mut waiting = outdated_members(state, facts);
            waiting.extend(
                facts.outdated_namespaces.iter().map(|n| format!("the kube-root-ca.crt of namespace {n}")),
            );
            waiting.extend(nodes_without_trust(state, facts));
            next_phase(
                state,
                waiting,
                end_of_phase(state, order),
                now,
                |lists| lists.reverse(),
                Phase::Overlapping,
            )
        }
        Phase::Overlapping => {
            let mut waiting = outdated_members(state, facts);
            waiting.extend(nodes_with_old_certificates(facts));
            next_phase(
                state,
                waiting,
                end_of_phase(state, order),
                now,
                |lists| lists.truncate(1),
                Phase::Stable,
            )
        }
    }
}

/// Returns the earliest end of the present phase of a rotation. An order without kinds can change it.
pub fn end_of_phase(state: &State, order: Option<&Order>) -> Timestamp {
    let order = order.filter(|order| order.kinds.is_empty());
    let seconds = match state.phase {
        Phase::Distributing => order.and_then(|o| o.distribute_seconds).unwrap_or(state.distribute_seconds),
        Phase::Overlapping => order.and_then(|o| o.grace_seconds).unwrap_or(state.grace_seconds),
        Phase::Stable => 0,
    };
    let duration = SignedDuration::try_from(std::time::Duration::from_secs(seconds));
    state.since.saturating_add(duration.unwrap_or(SignedDuration::MAX)).unwrap_or(Timestamp::MAX)
}

/// Returns the last agreed state if the present one is older, because it was restored from an earlier snapshot.
pub fn state_to_restore(last: &State, present: Option<&State>, now: Timestamp) -> Option<State> {
    let step = |state: &State| (state.number, state.phase);
    let is_older = present.is_none_or(|present| step(present) < step(last));
    // The phase starts again: certificates issued with the old keys may be in use again, too.
    is_older.then(|| State { since: now, number: last.number + 1, ..last.clone() })
}

fn initial_state(facts: &RotationInput, number: u64, now: Timestamp) -> State {
    let first = |list: &Vec<String>| list.iter().take(1).cloned().collect();
    let fingerprints = facts.own.iter().map(|(kind, list)| (*kind, first(list))).collect();
    State { since: now, number, fingerprints, ..State::default() }
}

/// Returns whether no available member has the agreed keys.
fn are_keys_lost(state: &State, facts: &RotationInput) -> bool {
    let has = |fingerprints: &Fingerprints| {
        state.fingerprints.iter().all(|(kind, list)| {
            fingerprints.get(kind).is_some_and(|own| list.iter().all(|fingerprint| own.contains(fingerprint)))
        })
    };
    // A member that has not reported may have them.
    let known = facts.members.keys().all(|id| facts.reports.contains_key(id));
    let members = facts.reports.iter().filter(|(id, _)| facts.members.contains_key(id));
    known && !has(&facts.own) && !members.map(|(_, report)| &report.fingerprints).any(has)
}

/// Returns whether this server has the issuing keys.
fn has_issuing_keys(state: &State, facts: &RotationInput) -> bool {
    state
        .fingerprints
        .iter()
        .all(|(kind, list)| facts.own.get(kind).and_then(|own| own.first()) == list.first())
}

/// Returns the kinds that are being replaced.
fn kinds_in_rotation(state: &State) -> Vec<Kind> {
    state.fingerprints.iter().filter(|(_, list)| list.len() > 1).map(|(kind, _)| *kind).collect()
}

fn plan_stable(state: &State, order: Option<&Order>, facts: &RotationInput, now: Timestamp) -> Step {
    if !outdated_members(state, facts).is_empty() {
        // The last step of the previous rotation is not finished.
        return Step::Wait(Vec::new());
    }
    if let Some(completed) = with_missing_kinds(state, facts) {
        return Step::StoreState(completed);
    }
    if let Some(order) = order.filter(|order| !order.kinds.is_empty()) {
        return Step::CreateKeys(order.clone());
    }
    let near = |end: &Timestamp| end.duration_since(now) < CA_RENEW_BEFORE;
    let mut kinds: Vec<Kind> =
        facts.ca_expirations.iter().filter(|(_, end)| near(end)).map(|(k, _)| *k).collect();
    if kinds.contains(&Kind::Ca) {
        // The service-account key does not expire: it is replaced together with the CA.
        kinds.push(Kind::ServiceAccount);
    }
    match kinds.is_empty() {
        true => Step::Wait(Vec::new()),
        false => Step::CreateKeys(Order { kinds, ..Order::default() }),
    }
}

/// Adds the kinds that the state does not contain yet, with the controller's keys, once every member supports them.
fn with_missing_kinds(state: &State, facts: &RotationInput) -> Option<State> {
    let reports =
        |id: &u64, kind: &Kind| facts.reports.get(id).is_some_and(|r| r.fingerprints.contains_key(kind));
    let known = |kind: &Kind| facts.members.keys().all(|id| reports(id, kind));
    let missing = facts.own.iter().filter(|(kind, _)| !state.fingerprints.contains_key(kind) && known(kind));
    let mut fingerprints = state.fingerprints.clone();
    fingerprints.extend(missing.map(|(kind, list)| (*kind, list[..1].to_vec())));
    (fingerprints != state.fingerprints).then(|| State { fingerprints, ..state.clone() })
}

/// Returns the state in which new keys of this server are distributed.
pub fn distributing(before: &State, own: Fingerprints, order: &Order, now: Timestamp) -> State {
    State {
        phase: Phase::Distributing,
        since: now,
        number: before.number + 1,
        fingerprints: own,
        distribute_seconds: order.distribute_seconds.unwrap_or(DISTRIBUTE_SECONDS),
        grace_seconds: order.grace_seconds.unwrap_or(GRACE_SECONDS),
        sealed_keys: BTreeMap::new(),
        waiting: Vec::new(),
    }
}

/// Returns the members whose keys do not agree with the state.
fn outdated_members(state: &State, facts: &RotationInput) -> Vec<String> {
    let late = |id: &u64| {
        !facts.reports.get(id).is_some_and(|report| conforms(&report.fingerprints, &state.fingerprints))
    };
    let late = facts.members.iter().filter(|(id, _)| late(id));
    late.map(|(id, address)| format!("server {id} ({address})")).collect()
}

fn nodes_without_trust(state: &State, facts: &RotationInput) -> Vec<String> {
    let wanted = state.fingerprints.get(&Kind::Ca).map(Vec::as_slice).unwrap_or_default();
    let lacks = |node: &NodeReport| wanted.iter().any(|fingerprint| !node.trusts.contains(fingerprint));
    let late = facts.nodes.iter().filter(|(_, node)| lacks(node));
    late.map(|(name, _)| format!("node {name}")).collect()
}

fn nodes_with_old_certificates(facts: &RotationInput) -> Vec<String> {
    let old = |node: &NodeReport| node.certificates.iter().any(|c| c.issuer != facts.issuer);
    let late = facts.nodes.iter().filter(|(_, node)| old(node));
    late.map(|(name, _)| format!("node {name}")).collect()
}

fn next_phase(
    state: &State,
    mut waiting: Vec<String>,
    due: Timestamp,
    now: Timestamp,
    change: impl Fn(&mut Vec<String>),
    phase: Phase,
) -> Step {
    if now < due {
        waiting.push(format!("the time {}", due.strftime("%Y-%m-%dT%H:%M:%SZ")));
    }
    if !waiting.is_empty() {
        return Step::Wait(waiting);
    }
    let mut fingerprints = state.fingerprints.clone();
    fingerprints.values_mut().filter(|list| list.len() > 1).for_each(change);
    let sealed_keys = BTreeMap::new();
    let waiting = Vec::new();
    Step::StoreState(State { phase, since: now, fingerprints, sealed_keys, waiting, ..state.clone() })
}

#[cfg(test)]
mod tests;
