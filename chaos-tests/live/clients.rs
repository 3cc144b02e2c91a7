//! Live clients: each reads and writes objects at one server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::connection::ApiConnection;
use super::objects::{self, NAMES};
use super::state::WorkloadState;
use crate::history::{Call, Op, Outcome, Precondition, Seen, Token, What};
use crate::sim::rng::SimRng;

/// Groups of keys in use at a time. Each fault switches to new ones, which bounds the histories for the linearizability
/// checker.
const GROUPS: u64 = 6;
/// Shortest and longest pause between two operations of a client, milliseconds.
const THINK_MS: (u64, u64) = (10, 60);

pub struct LiveClient {
    pub id: u64,
    pub member: u64,
    pub connection: ApiConnection,
    pub rng: SimRng,
    pub shared: Arc<WorkloadState>,
    /// Last known revision and token of each key; `None` if it did not exist.
    pub seen: BTreeMap<String, Option<(u64, Token)>>,
}

impl LiveClient {
    /// Sends requests until the run is over.
    pub async fn run(mut self) {
        while !self.shared.is_over() {
            let wait = self.rng.between(THINK_MS.0, THINK_MS.1);
            tokio::time::sleep(Duration::from_millis(wait)).await;
            let call = self.next_call();
            self.call(call).await;
        }
    }

    fn next_call(&mut self) -> Call {
        let group = self.shared.round.load(Ordering::Relaxed) * GROUPS + self.rng.below(GROUPS);
        let keys = NAMES.map(|name| objects::key(group, name));
        let one = keys[self.rng.below(NAMES.len() as u64) as usize].clone();
        let put = Op::Put { key: one.clone(), token: self.shared.recorder.id(), epoch: None, expires: false };
        let absent = Precondition::Absent { key: one.clone() };
        let (preconditions, op) = match self.rng.below(100) {
            0..25 => return Call::Read { keys: keys.to_vec() },
            25..35 => return Call::Read { keys: vec![one] },
            35..50 => (vec![], put),
            50..60 => (vec![absent], put),
            60..82 => (vec![self.unchanged(&one)], put),
            82..90 => match self.unchanged(&one) {
                unchanged @ Precondition::At { .. } => (vec![unchanged], Op::Delete { key: one }),
                _ => (vec![], put),
            },
            _ => (vec![], Op::Delete { key: one }),
        };
        Call::Txn { preconditions, ops: vec![op] }
    }

    /// Precondition that the key has not changed since the client saw it.
    fn unchanged(&self, key: &str) -> Precondition {
        let key = key.to_owned();
        match self.seen.get(&key) {
            Some(Some((revision, token))) => Precondition::At { key, revision: *revision, token: *token },
            _ => Precondition::Absent { key },
        }
    }

    async fn call(&mut self, call: Call) {
        let op = self.shared.recorder.id();
        let client = self.id;
        let member = self.member;
        self.shared.recorder.record(What::Invoke { op, client, member, call: call.clone() });
        let result = self.connection.send(objects::request(&call)).await;
        let outcome = objects::outcome(&call, result);
        self.shared.recorder.record(What::Return { op, outcome: outcome.clone() });
        self.update_state(&call, &outcome);
    }

    fn update_state(&mut self, call: &Call, outcome: &Outcome) {
        match (outcome, call) {
            (Outcome::Read { seen, .. }, _) => {
                for Seen { key, found } in seen {
                    self.seen.insert(key.clone(), *found);
                }
            }
            (Outcome::Applied { revision }, Call::Txn { ops, .. }) => {
                for op in ops {
                    let now = match op {
                        Op::Put { token, .. } => Some((*revision, *token)),
                        Op::Delete { .. } => None,
                    };
                    self.seen.insert(op.key().to_owned(), now);
                }
            }
            (Outcome::Conflict { key, .. }, _) => drop(self.seen.remove(key)),
            _ => {}
        }
    }
}
