//! Records against a model in which every renewal is a write, and the schedule of three servers.

use std::collections::BTreeMap;
use std::time::Duration;

use api::meta::{RENEWED_BY_HEARTBEATS, micro_time};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use store::{Put, Revision};
use tokio::time::Instant;

use super::clocks::Clocks;
use super::marked::{LEASES, SYSTEM_LEASES};
use super::record::Record;
use super::schedule::{MIN_INTERVAL, Schedule};
use crate::storage::object::Object;

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Returns a stored Lease, which is marked if its holder is `ours`.
fn lease(key: &str, holder: &str, second: i64, revision: Revision) -> Object {
    let annotations = json!({RENEWED_BY_HEARTBEATS: "ours", "renewTime": "unrelated"});
    let spec = json!({"holderIdentity": holder, "renewTime": micro_time(time(second))});
    let text =
        json!({"metadata": {"annotations": annotations, "resourceVersion": ""}, "spec": spec}).to_string();
    let splice_at = text.find("\"\"").map(|at| at as u32 + 1);
    let put = Put { key: key.to_owned(), value: text.into(), splice_at, ..Put::default() };
    Object::unstored(&put).replaced(&put, revision)
}

/// Returns the time in seconds and the revision that a client sees.
fn served(record: &Record, stored: &Object) -> (i64, Revision) {
    let object = record.serve(stored.clone());
    let value: Value = object.parse().unwrap();
    assert_eq!(
        value["metadata"]["resourceVersion"].as_str().unwrap().parse::<Revision>(),
        Ok(object.revision)
    );
    let renewed: Timestamp = value["spec"]["renewTime"].as_str().unwrap().parse().unwrap();
    (renewed.as_second(), object.revision)
}

fn commit(record: &Record, revision: Revision) -> Record {
    Record::parse(&serde_json::to_vec(record).unwrap(), revision)
}

#[derive(Default)]
struct Model {
    revision: Revision,
    record: Record,
    stored: BTreeMap<String, Object>,
    expected: BTreeMap<String, (i64, Revision)>,
    /// A record on its way to the log, and the Leases that it must renew.
    proposed: Option<(Record, Vec<String>)>,
}

impl Model {
    fn step(&mut self, random: &mut StdRng) {
        let key = format!("{SYSTEM_LEASES}{}", random.random_range(0..5_u8));
        // The clocks of holders and servers differ.
        let now = self.revision as i64 + random.random_range(0..100_i64);
        match random.random_range(0..9_u8) {
            // A restore loses the proposal, and skips revisions.
            8 => (self.proposed, self.revision) = (None, self.revision + 1000),
            0 => self.write(key, None, now),
            1 => self.write(key, Some("foreign"), now),
            2 | 3 => self.write(key, Some("ours"), now),
            4 | 5 => self.propose(random, now),
            _ => self.apply(),
        }
    }

    fn write(&mut self, key: String, holder: Option<&str>, now: i64) {
        self.revision += 1;
        if let Some((_, renewed)) = &mut self.proposed {
            renewed.retain(|other| *other != key);
        }
        self.stored.remove(&key);
        self.stored.extend(holder.map(|holder| (key.clone(), lease(&key, holder, now, self.revision))));
        self.expected.insert(key, (now, self.revision));
    }

    /// The proposing server has missed some heartbeats.
    fn propose(&mut self, random: &mut StdRng, now: i64) {
        let mut heard: Vec<String> =
            self.stored.keys().filter(|_| random.random_bool(0.6)).cloned().collect();
        let silence = |key: &str, _: &str| heard.iter().any(|other| other == key).then_some(Duration::ZERO);
        let next = self.record.next(self.stored.values().cloned(), self.revision, time(now), None, silence);
        heard.retain(|key| !self.stored[key].contains_text("foreign").unwrap());
        assert_eq!(next.is_none(), heard.is_empty());
        self.proposed = next.map(|next| (next, heard));
    }

    fn apply(&mut self) {
        let Some((next, renewed)) = self.proposed.take() else { return };
        self.revision += 1;
        self.record = commit(&next, self.revision);
        for key in renewed {
            let (second, _) = served(&self.record, &self.stored[&key]);
            assert!(second > self.expected[&key].0, "a renewal advances the time");
            self.expected.insert(key, (second, self.revision));
        }
    }
}

#[test]
fn leases_change_only_by_writes_and_recorded_heartbeats() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut model = Model::default();
        for _ in 0..150 {
            model.step(&mut random);
            for (key, stored) in &model.stored {
                assert_eq!(served(&model.record, stored), model.expected[key], "seed {seed}, {key}");
            }
        }
    }
}

#[test]
fn a_record_names_only_silent_holders_and_ignores_tenants() {
    let dead = lease(&format!("{SYSTEM_LEASES}dead"), "ours", 1, 1);
    let forged = lease(&format!("{LEASES}tenant/forged"), "ours", 1, 1);
    let alive = (0..200).map(|n| lease(&format!("{SYSTEM_LEASES}{n}"), "ours", 1, 1));
    let silence = |key: &str, _: &str| Some(Duration::from_secs(if key.ends_with("dead") { 600 } else { 1 }));
    let leases = alive.chain([dead.clone(), forged.clone()]);
    let record = commit(&Record::default().next(leases, 1, time(1000), None, silence).unwrap(), 2);
    assert!(serde_json::to_vec(&record).unwrap().len() < 150);
    assert_eq!(served(&record, &dead), (400, 2));
    assert_eq!(served(&record, &forged), (1, 1));
}

#[test]
fn a_time_far_ahead_of_a_quorum_is_lowered() {
    const AHEAD: i64 = 9 * 3600;
    let [live, dead, early] = [("live", 1), ("dead", 1), ("early", 2 * AHEAD)]
        .map(|(name, second)| lease(&format!("{SYSTEM_LEASES}{name}"), "ours", second, 1));
    let all = [&live, &dead, &early];
    let next = |last: &Record, now, quorum: Option<i64>| {
        let is_first = last.revision == 0;
        let silence = |key: &str, _: &str| (is_first || !key.ends_with("dead")).then_some(Duration::ZERO);
        let record = last.next(all.into_iter().cloned(), 1, time(now), quorum.map(time), silence);
        commit(&record.unwrap(), last.revision + 2)
    };
    let seconds = |record: &Record| all.map(|lease| served(record, lease).0);
    let wrong = next(&Record::default(), AHEAD, None);
    assert_eq!(seconds(&next(&wrong, 100, None)), [AHEAD + 1, AHEAD, 2 * AHEAD + 2], "no quorum is known");
    assert_eq!(seconds(&next(&wrong, 100, Some(AHEAD)))[0], AHEAD + 1, "the writer's clock is behind");

    let lowered = next(&wrong, 100, Some(100));
    assert_eq!(all.map(|lease| served(&lowered, lease)), [(100, lowered.revision); 3]);
    assert!(all.iter().all(|lease| lowered.has_lowered(&lease.key)));
    let later = next(&lowered, AHEAD, Some(110));
    assert_eq!(seconds(&later), [110, 100, 110], "the writer's clock is ahead");
    assert!(!later.has_lowered(&live.key));
}

#[test]
fn the_time_of_a_quorum_needs_recent_clocks_of_a_majority() {
    let start = Instant::now();
    let at = |clocks: &Clocks, second| clocks.quorum_time(3, start + Duration::from_secs(second));
    let mut clocks = Clocks::default();
    for (server, second, expected) in [("a", 0, None), ("b", 9000, Some(9005)), ("c", 500, Some(505))] {
        clocks.insert(server, time(second), start);
        assert_eq!(at(&clocks, 5), expected.map(time), "{server}");
    }
    assert_eq!(at(&clocks, 60), None);
}

#[test]
fn one_of_three_servers_proposes_in_each_interval() {
    let start = Instant::now();
    let mut servers: [Schedule; 3] = Default::default();
    servers.iter_mut().for_each(|server| server.observe(1, start));
    assert_eq!(servers[0].remaining(false, start), MIN_INTERVAL, "the first record may be old");
    for revision in 2..5 {
        let now = start + Duration::from_secs(10 * revision);
        servers.iter_mut().for_each(|server| server.observe(revision, now));
        servers[1].written = revision;
        assert_eq!(servers.each_ref().map(|server| server.remaining(false, now).as_secs()), [11, 10, 11]);
        assert_eq!(servers[0].remaining(true, now), MIN_INTERVAL);
    }
}
