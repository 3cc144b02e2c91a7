//! Quorums, formats and limits. `chaos-tests/fencing-model` checks the protocol as a whole.

use std::fmt::Debug;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Deadline, Fence, Ledger, Limits, Promises, Silence, Statement, Terms, Witness, release_delay};

const LIMITS: Limits = Limits { stop_after_seconds: 7, kill_after_seconds: 38 };
const TERMS_JSON: &str =
    r#"{"stopAfterSeconds":7,"killAfterSeconds":38,"witnesses":[{"node":"n1","address":"10.0.0.1:10250"}]}"#;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn witness(number: u8) -> Witness {
    Witness { node: format!("n{number}"), address: ([10, 0, 0, number], 10250).into() }
}

fn terms(witnesses: u8) -> Terms {
    Terms { limits: LIMITS, witnesses: (1..=witnesses).map(witness).collect() }
}

fn assert_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T, json: &str) {
    assert_eq!(serde_json::to_string(&value).unwrap(), json);
    assert_eq!(serde_json::from_str::<T>(json).unwrap(), value);
}

#[test]
fn the_consenting_witnesses_include_one_of_each_majority() {
    for (witnesses, promises, consents) in [(0, 1, 0), (1, 1, 1), (2, 2, 1), (3, 2, 2), (4, 3, 2)] {
        let terms = terms(witnesses);
        assert_eq!((terms.promises_needed(), terms.consents_needed()), (promises, consents), "{witnesses}");
    }
}

#[test]
fn the_latest_promise_is_of_the_servers_or_of_a_majority() {
    for (servers, witnesses, expected) in [
        (None, vec![(1, 9)], None),
        (None, vec![(1, 9), (4, 9)], None),
        (None, vec![(1, 9), (2, 5), (3, 7)], Some(7)),
        (None, vec![(1, 9), (2, 5), (2, 3)], Some(5)),
        (Some(4), vec![(1, 9), (2, 5)], Some(5)),
        (Some(6), vec![(1, 9), (2, 5)], Some(6)),
    ] {
        let mut promises = Promises { servers: servers.map(seconds), ..Promises::default() };
        for (number, sent) in witnesses {
            promises.record(witness(number).address, seconds(sent));
        }
        assert_eq!(promises.latest(&terms(3)), expected.map(seconds), "{promises:?}");
    }
}

#[test]
fn a_release_allows_for_drift_and_for_the_kill() {
    assert_eq!(release_delay(LIMITS), Duration::from_millis(40_380));
}

#[test]
fn formats_that_other_releases_read_stay_the_same() {
    assert_json(terms(1), TERMS_JSON);
    let deadline = Some(Deadline { stop_at: seconds(8), kill_at: Duration::new(39, 5) });
    let deadline_json = r#"{"stop_at":{"secs":8,"nanos":0},"kill_at":{"secs":39,"nanos":5}}"#;
    assert_json(
        Fence { terms: vec![terms(1)], deadline, is_held: true },
        &format!(r#"{{"terms":[{TERMS_JSON}],"deadline":{deadline_json},"is_held":true}}"#),
    );
    assert_json(
        Statement {
            witness: witness(1).address,
            silence: Silence { version: u64::MAX, duration: seconds(3) },
        },
        r#"{"witness":"10.0.0.1:10250","silence":{"version":18446744073709551615,"duration":{"secs":3,"nanos":0}}}"#,
    );
}

#[test]
fn a_full_ledger_drops_the_oldest_promise_but_still_keeps_it() {
    let mut ledger = Ledger::new(0);
    let now = seconds(20_000);
    for node in 1..=10_000 {
        ledger.grant(&node.to_string(), seconds(node));
    }
    assert_eq!(ledger.silence("unknown", now), Silence { version: 0, duration: now });
    ledger.grant("new", seconds(10_001));
    for (node, last) in [("unknown", 1), ("1", 1), ("2", 2), ("new", 10_001)] {
        assert_eq!(
            ledger.silence(node, now),
            Silence { version: last, duration: now - seconds(last) },
            "{node}"
        );
    }
}

#[test]
fn at_most_four_terms_bind_a_pod() {
    let promises = Promises { servers: Some(seconds(1)), ..Promises::default() };
    let mut fence = Fence::default();
    let prepare = |witnesses| fence.prepare(&terms(witnesses), &promises, seconds(1), seconds(2));
    assert_eq!([1, 2, 3, 4, 5, 1].map(prepare), [true, true, true, true, false, true]);
}
