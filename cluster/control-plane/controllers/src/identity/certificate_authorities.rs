//! Rotation of the cluster's CAs and signing keys: writes the state on which the servers agree. See [`pki::rotation`]
//! for the procedure and the reasons.
//!
//! Invariant: a step of the clock shortens a phase by at most [`MAX_GAP`], and a phase never waits for the date of a wrong
//! clock. A larger gap between two writes does not count, because it cannot be told from an outage.

use crate::{
    caches::Caches,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name},
        wall_clock::WallClock,
    },
    context::ControllerContext,
    controller::{Controller, Keys, mapped_keys, run_controller},
    identity::servers::members,
    key_changes::on_key_change,
};
use api::accessors::{Annotated, Conditions};
use api::well_known::{ROOT_CA_CONFIG_MAP, SYSTEM_NAMESPACE};
use client::{Api, Cache, Cacheable, ObjectKey};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::{DeleteParams, ObjectMeta, PostParams};
use pki::{
    Pki, describe,
    rotation::{
        Kind, NODE_ANNOTATION, NodeReport, Order, Phase, REPORT_PREFIX, Report, RotationInput,
        STATE_CONFIG_MAP, State, Step, distributing, end_of_phase, parse_report, plan,
    },
};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Interval between checks for expiring CAs.
const CHECK_EXPIRATION: Duration = Duration::from_secs(3600);
/// Interval between checks while a rotation waits: the removal of a member of the store causes no event.
const CHECK_MEMBERS: Duration = Duration::from_secs(5);
/// Field of the ConfigMap with the time of the controller's last write.
const WRITTEN: &str = "written";
/// Interval of writes during a rotation.
const WRITE_INTERVAL: SignedDuration = SignedDuration::from_mins(30);
const MAX_GAP: SignedDuration = SignedDuration::from_hours(1);
/// Time for the correction of a wrong clock, before a CA is replaced because of its date.
const SETTLE: Duration = Duration::from_secs(3600);

pub(crate) async fn run(context: ControllerContext, pki: Pki) {
    let caches = &context.caches;
    let maps = mapped_keys(&caches.system_config_maps, |change| {
        let is_relevant = &*change.key.name == STATE_CONFIG_MAP || change.key.name.starts_with(REPORT_PREFIX);
        is_relevant.then(state_key)
    });
    let sources = vec![
        maps,
        while_rotating(caches, &caches.nodes),
        while_rotating(caches, &caches.root_ca),
        while_rotating(caches, &caches.namespaces),
        on_key_change(&pki, || vec![state_key()]),
    ];
    run_controller(
        context.clone(),
        CertificateAuthorityController { context, pki, clock: WallClock::from_now() },
        sources,
    )
    .await;
}

fn state_key() -> ObjectKey {
    ObjectKey::new(SYSTEM_NAMESPACE, STATE_CONFIG_MAP)
}

/// Returns the key of the state for changes during a rotation, which may wait for them.
fn while_rotating<K: Cacheable>(caches: &Caches, cache: &Cache<K>) -> Keys {
    let maps = caches.system_config_maps.clone();
    mapped_keys(cache, move |_| {
        let state = maps
            .get(SYSTEM_NAMESPACE, STATE_CONFIG_MAP)
            .and_then(|map| parsed::<State>(&map, "state").ok()?);
        state.is_some_and(|state| state.phase != Phase::Stable).then(state_key)
    })
}

struct CertificateAuthorityController {
    context: ControllerContext,
    pki: Pki,
    clock: WallClock,
}

impl Controller for CertificateAuthorityController {
    fn name(&self) -> &'static str {
        "certificate-authorities"
    }

    async fn reconcile(&self, _: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let map = self.context.caches.system_config_maps.get(SYSTEM_NAMESPACE, STATE_CONFIG_MAP);
        let state: Option<State> = match &map {
            Some(map) => parsed(map, "state").map_err(kube::Error::SerdeError)?,
            None => None,
        };
        let now = Timestamp::now();
        let unsettled = self.clock.time_to_settle(SETTLE);
        let stored = Stored { map: map.as_deref(), state: state.as_ref(), now };
        let written = stored.map.and_then(|map| map.data.as_ref()?.get(WRITTEN)?.parse::<Timestamp>().ok());
        if let Some(state) = stored.state.filter(|state| state.phase != Phase::Stable)
            && let Some(since) = start_to_write(state.since, written, now)
        {
            self.write(&stored, Some(&State { since, ..state.clone() }), false).await?;
            return Ok(Some(CHECK_MEMBERS));
        }
        let order = match map.as_deref().map_or(Ok(None), |map| parsed::<Order>(map, "order")) {
            Ok(order) => order,
            Err(error) => {
                tracing::warn!(%error, "removed an invalid order to rotate certificate authorities");
                self.write(&stored, stored.state, true).await?;
                return Ok(None);
            }
        };
        let mut facts = self.facts(stored.state).await?;
        if unsettled.is_some() {
            facts.ca_expirations.clear();
        }
        self.delete_old_reports(&facts).await?;
        match plan(stored.state, order.as_ref(), &facts, now) {
            Step::StoreState(next) => {
                tracing::info!(phase = ?next.phase, number = next.number, "rotation of certificate authorities");
                let ends_order = next.phase == Phase::Stable && order.is_some_and(|o| o.kinds.is_empty());
                self.write(&stored, Some(&next), ends_order).await?;
                Ok(None)
            }
            Step::CreateKeys(order) => {
                let Some(before) = stored.state else { return Ok(None) };
                tracing::info!(kinds = ?order.kinds, "creating new certificate authorities and keys");
                let new = self.pki.add_for_rotation(&order.kinds);
                let new = new.map_err(|error| kube::Error::Service(error.into()))?;
                self.write(&stored, Some(&distributing(before, new.fingerprints.clone(), &order, now)), true)
                    .await?;
                Ok(None)
            }
            Step::Wait(waiting) => {
                let is_idle = waiting.is_empty() && order.is_none();
                let Some(state) = stored.state else { return Ok(None) };
                if state.waiting != waiting {
                    self.write(&stored, Some(&State { waiting, ..state.clone() }), false).await?;
                }
                if is_idle && state.phase == Phase::Stable {
                    return Ok(Some(CHECK_EXPIRATION));
                }
                let left = Duration::try_from(end_of_phase(state, order.as_ref()).duration_since(now));
                let left = left.unwrap_or_default();
                Ok(Some(if left.is_zero() { CHECK_MEMBERS } else { left.min(CHECK_MEMBERS) }))
            }
        }
    }
}

/// The ConfigMap, as far as it exists, and the state in it.
struct Stored<'s> {
    map: Option<&'s ConfigMap>,
    state: Option<&'s State>,
    /// Time at which they were read.
    now: Timestamp,
}

/// Returns the start of the phase by the present clock, if a write is due. Release 0.3 does not record `written`.
fn start_to_write(since: Timestamp, written: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    let Some(written) = written else { return Some(since.min(now)) };
    let gap = now.duration_since(written);
    if gap.is_negative() || gap > MAX_GAP || since > now {
        let passed = written.duration_since(since).max(SignedDuration::ZERO);
        return Some(now.checked_sub(passed).unwrap_or(now));
    }
    (gap >= WRITE_INTERVAL).then_some(since)
}

impl CertificateAuthorityController {
    async fn facts(&self, state: Option<&State>) -> Result<RotationInput, kube::Error> {
        let caches = &self.context.caches;
        let keys = self.pki.keys();
        let members = members(&self.context.client).await?;
        let mut facts = RotationInput {
            own: self.pki.fingerprints(),
            members: members.into_iter().map(|member| (member.id, member.address)).collect(),
            reports: caches.system_config_maps.list().iter().filter_map(|map| report(map)).collect(),
            ..RotationInput::default()
        };
        let lists = [
            (Kind::Ca, &keys.cluster),
            (Kind::PeerCa, &keys.peers),
            (Kind::FrontProxyCa, &keys.front_proxies),
        ];
        for (kind, list) in lists {
            if let Ok(described) = describe("", list.issuing().pem()) {
                facts.ca_expirations.insert(kind, described.not_after);
                if kind == Kind::Ca {
                    facts.issuer = described.subject;
                }
            }
        }
        if state.is_some_and(|state| state.phase != Phase::Stable) {
            facts.nodes = caches.nodes.list().iter().filter_map(|node| node_report(node)).collect();
            facts.outdated_namespaces = outdated_namespaces(caches, &self.pki.ca_pem());
        }
        Ok(facts)
    }

    /// Writes the state, unless the ConfigMap was changed concurrently: that is an error, and the next attempt decides
    /// again.
    async fn write(
        &self,
        stored: &Stored<'_>,
        state: Option<&State>,
        ends_order: bool,
    ) -> Result<(), kube::Error> {
        let api = self.config_maps();
        let parameters = PostParams::default();
        let mut next = stored.map.cloned().unwrap_or_else(|| ConfigMap {
            metadata: ObjectMeta { name: Some(STATE_CONFIG_MAP.to_owned()), ..ObjectMeta::default() },
            ..ConfigMap::default()
        });
        let data = next.data.get_or_insert_default();
        if let Some(state) = state {
            let text = serde_json::to_string(state).map_err(kube::Error::SerdeError)?;
            data.insert("state".to_owned(), text);
            data.insert(WRITTEN.to_owned(), stored.now.to_string());
        }
        if ends_order {
            data.remove("order");
        }
        let written = match stored.map {
            Some(_) => api.replace(STATE_CONFIG_MAP, &parameters, &next).await?,
            None => api.create(&parameters, &next).await?,
        };
        self.context.caches.system_config_maps.record_write(written);
        Ok(())
    }

    /// Deletes the reports of removed members.
    async fn delete_old_reports(&self, facts: &RotationInput) -> Result<(), kube::Error> {
        for id in facts.reports.keys().filter(|id| !facts.members.contains_key(id)) {
            let name = format!("{REPORT_PREFIX}{id}");
            ignore_not_found(self.config_maps().delete(&name, &DeleteParams::default()).await)?;
        }
        Ok(())
    }

    fn config_maps(&self) -> Api<ConfigMap> {
        api_in(&self.context.client, SYSTEM_NAMESPACE)
    }
}

/// Parses one field of a ConfigMap.
fn parsed<T: DeserializeOwned>(map: &ConfigMap, field: &str) -> Result<Option<T>, serde_json::Error> {
    let text = map.data.as_ref().and_then(|data| data.get(field));
    text.map(|text| serde_json::from_str(text)).transpose()
}

/// Returns a server's report about its keys, with its member ID.
fn report(map: &ConfigMap) -> Option<(u64, Report)> {
    parse_report(name(&map.metadata), map.data.as_ref()?.get("report")?)
}

/// Returns the report of a Ready node, with its name.
fn node_report(node: &Node) -> Option<(String, NodeReport)> {
    node.condition_with("Ready", "True")?;
    let report = node.metadata.annotation(NODE_ANNOTATION)?;
    // An unreadable report counts as empty.
    Some((name(&node.metadata).to_owned(), serde_json::from_str(report).unwrap_or_default()))
}

/// Returns the namespaces whose ConfigMap for pods contains other CAs than this bundle.
fn outdated_namespaces(caches: &Caches, ca_pem: &str) -> Vec<String> {
    let is_outdated = |name: &String| {
        let map = caches.root_ca.get(name, ROOT_CA_CONFIG_MAP);
        let bundle = |map: &ConfigMap| map.data.as_ref().and_then(|data| data.get("ca.crt").cloned());
        map.is_some_and(|map| bundle(&map).as_deref() != Some(ca_pem))
    };
    let namespaces = caches.namespaces.list();
    let active = namespaces.iter().filter(|namespace| namespace.metadata.deletion_timestamp.is_none());
    active.map(|namespace| name(&namespace.metadata).to_owned()).filter(is_outdated).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::json;

    #[test]
    fn reports_count_only_under_the_name_of_their_server() {
        let map = |name: &str, member: u64| -> ConfigMap {
            let report = json!({"member": member, "server": "s", "holds": {}, "certificates": []});
            object(json!({"metadata": {"name": name}, "data": {"report": report.to_string()}}))
        };
        assert_eq!(report(&map("trireme-server-7", 7)).map(|(id, _)| id), Some(7));
        assert_eq!(report(&map("trireme-server-7", 8)), None);
        assert_eq!(report(&map("trireme-certificate-authorities", 7)), None);
        assert_eq!(report(&ConfigMap::default()), None);
    }

    #[test]
    fn only_ready_nodes_are_waited_for() {
        let node = |ready: &str, annotation: &str| -> Node {
            object(json!({
                "metadata": {"name": "n1", "annotations": {NODE_ANNOTATION: annotation}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            }))
        };
        let known = node_report(&node("True", r#"{"trusts": ["a"]}"#)).unwrap().1;
        assert_eq!(known.trusts, ["a"]);
        assert_eq!(node_report(&node("True", "?")).unwrap().1, NodeReport::default());
        assert_eq!(node_report(&node("Unknown", "{}")), None);
    }

    #[test]
    fn steps_of_the_clock_neither_end_nor_stall_a_phase() {
        const YEAR: i64 = 365 * 86_400;
        let errors = [0, 9 * YEAR, -56 * YEAR, 86_400];
        // The digits of the seed select the errors of four leaders, which lead for ten hours each.
        for seed in 0..256_usize {
            let (mut since, mut written) = (at(0), at(0));
            for minute in 0..2400_i64 {
                let term = minute / 600;
                let now = at(minute * 60 + errors[(seed >> (2 * term)) % 4]);
                if let Some(start) = start_to_write(since, Some(written), now) {
                    (since, written) = (start, now);
                }
                let lost = minute - now.duration_since(since).as_mins();
                assert!((0..=30 * term).contains(&lost), "seed {seed}, minute {minute}: {lost}");
            }
        }
        assert_eq!(start_to_write(at(YEAR), None, at(5)), Some(at(5)));
        assert_eq!(start_to_write(at(0), None, at(YEAR)), Some(at(0)));
    }
}
