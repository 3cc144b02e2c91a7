//! Simulated clients: read, write, and compete for a lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use store::{Consistency, Object, ReadError, Rejection, Txn, WriteError};

use super::cluster::SimCluster;
use super::observe::token_of;
use super::process::RunningMember;
use super::rng::SimRng;
use super::world::World;
use crate::history::{Call, Op, Outcome, Precondition, Seen, Token, What, node_of};

/// Groups of keys. A transaction changes keys of one group only.
const GROUPS: u64 = 6;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Lease for which the first two clients compete.
const LEASE: &str = "/lease/leader";
/// Size of each value in bytes, without the token.
const PADDING: usize = 200;

pub struct SimClient {
    id: u64,
    world: Arc<World>,
    cluster: Arc<SimCluster>,
    rng: SimRng,
    /// Last known revision and token of each key; `None` if it did not exist.
    seen: BTreeMap<String, Option<(u64, Token)>>,
    /// Member to which requests are sent.
    member: Option<u64>,
    /// Epoch of the lease, if the client acquired it. The lease may have been lost since.
    epoch: Option<String>,
}

impl SimClient {
    #[must_use]
    pub fn new(id: u64, cluster: &Arc<SimCluster>) -> SimClient {
        let world = cluster.world.clone();
        let rng = world.rng(&format!("client {id}"));
        let seen = BTreeMap::new();
        let member = None;
        let epoch = None;
        SimClient { id, world, cluster: cluster.clone(), rng, seen, member, epoch }
    }

    /// Sends requests until the future is dropped, with a pause between these milliseconds before each.
    pub async fn run(mut self, think_ms: (u64, u64)) {
        loop {
            let wait = Duration::from_millis(self.rng.between(think_ms.0, think_ms.1));
            tokio::time::sleep(wait).await;
            let Some(running) = self.select_member() else { continue };
            let call = self.next_call();
            self.call(&running, call).await;
        }
    }

    /// Returns the client's member, sometimes a new one; `None` if it is not running.
    fn select_member(&mut self) -> Option<RunningMember> {
        if self.member.is_none() || self.rng.per_mille(100) {
            let ids = self.cluster.ids();
            self.member = self.rng.choose(&ids);
        }
        let running = self.member.and_then(|id| self.cluster.running(id));
        if running.is_none() {
            self.member = None;
        }
        running
    }

    fn next_call(&mut self) -> Call {
        if self.id < 2 && self.rng.per_mille(400) {
            return self.lease_call();
        }
        let group = self.rng.below(GROUPS);
        let key = |name: &str| format!("/g/{group}/{name}");
        let one = key(NAMES[self.rng.below(3) as usize]);
        match self.rng.below(100) {
            0..35 => Call::Read { keys: NAMES.map(key).to_vec() },
            35..50 => self.txn(vec![], vec![self.put(&one)]),
            50..60 => {
                let preconditions = vec![Precondition::Absent { key: one.clone() }];
                self.txn(preconditions, vec![self.put(&one)])
            }
            60..78 => self.txn(self.unchanged(&one), vec![self.put(&one)]),
            78..86 => self.txn(self.unchanged(&one), vec![Op::Delete { key: one.clone() }]),
            86..96 => {
                let ops = NAMES.iter().map(|name| self.put(&key(name))).collect();
                self.txn(self.unchanged(&one), ops)
            }
            _ => {
                let key = format!("/ttl/{}", self.rng.below(4));
                let token = self.world.id();
                let op = Op::Put { key, token, epoch: None, expires: true };
                self.txn(vec![], vec![op])
            }
        }
    }

    fn txn(&self, preconditions: Vec<Precondition>, ops: Vec<Op>) -> Call {
        Call::Txn { preconditions, ops }
    }

    fn put(&self, key: &str) -> Op {
        Op::Put { key: key.to_owned(), token: self.world.id(), epoch: None, expires: false }
    }

    /// Precondition that the key has not changed since the client saw it.
    fn unchanged(&self, key: &str) -> Vec<Precondition> {
        match self.seen.get(key) {
            Some(Some((revision, token))) => {
                vec![Precondition::At { key: key.to_owned(), revision: *revision, token: *token }]
            }
            Some(None) => vec![Precondition::Absent { key: key.to_owned() }],
            None => vec![],
        }
    }

    fn lease_call(&mut self) -> Call {
        if let Some(epoch) = self.epoch.clone()
            && self.rng.per_mille(750)
        {
            let preconditions = vec![Precondition::Lease { key: LEASE.to_owned(), epoch }];
            return self.txn(preconditions, vec![self.put(&format!("/work/{}", self.rng.clone().below(3)))]);
        }
        if self.rng.per_mille(400) {
            return Call::Read { keys: vec![LEASE.to_owned()] };
        }
        let token = self.world.id();
        let epoch = Some(format!("{}/{token}", self.id));
        let op = Op::Put { key: LEASE.to_owned(), token, epoch, expires: false };
        self.txn(self.unchanged(LEASE), vec![op])
    }

    async fn call(&mut self, running: &RunningMember, call: Call) {
        let op = self.world.id();
        let client = self.id;
        let member = running.process.member;
        self.world.record(What::Invoke { op, client, member, call: call.clone() });
        let work = async {
            match &call {
                Call::Read { keys } => read(running, keys).await,
                Call::Txn { preconditions, ops } => write(running, preconditions, ops).await,
            }
        };
        let outcome = running.process.end.run_until_cancelled(work).await;
        let outcome = match outcome {
            Some(outcome) if !running.process.is_killed() => outcome,
            _ => {
                let reason = "the process was killed".to_owned();
                match call {
                    Call::Read { .. } => Outcome::Failed { reason },
                    Call::Txn { .. } => Outcome::Unknown { reason },
                }
            }
        };
        self.update_state(&call, &outcome);
        self.world.record(What::Return { op, outcome });
    }

    fn update_state(&mut self, call: &Call, outcome: &Outcome) {
        match outcome {
            Outcome::Read { seen, .. } => {
                for Seen { key, found } in seen {
                    self.seen.insert(key.clone(), *found);
                }
            }
            Outcome::Applied { revision } => {
                let Call::Txn { ops, .. } = call else { return };
                for op in ops {
                    match op {
                        Op::Put { key, token, epoch, .. } => {
                            self.seen.insert(key.clone(), Some((*revision, *token)));
                            self.epoch = epoch.clone().or(self.epoch.take());
                        }
                        Op::Delete { key } => drop(self.seen.insert(key.clone(), None)),
                    }
                }
            }
            Outcome::Conflict { key, .. } => drop(self.seen.remove(key)),
            // In half of the cases keep the stale epoch, as a deposed leader that retries.
            Outcome::StaleEpoch { .. } if self.rng.per_mille(500) => self.epoch = None,
            _ => self.member = None,
        }
    }
}

async fn read(running: &RunningMember, keys: &[String]) -> Outcome {
    match running.store.view(Consistency::Linearizable).await {
        Ok(view) => {
            let found = |key: &str| view.get(key).map(|object| (object.revision, token_of(&object)));
            let seen = keys.iter().map(|key| Seen { key: key.clone(), found: found(key) }).collect();
            Outcome::Read { revision: view.revision(), seen }
        }
        Err(error @ (ReadError::NoQuorum { .. } | ReadError::NotReady | ReadError::ShuttingDown)) => {
            Outcome::Failed { reason: error.to_string() }
        }
    }
}

async fn write(running: &RunningMember, preconditions: &[Precondition], ops: &[Op]) -> Outcome {
    let txn = Txn {
        preconditions: preconditions.iter().map(store_guard).collect(),
        ops: ops.iter().map(store_op).collect(),
    };
    match running.store.propose(txn).await {
        Ok(applied) => {
            let wrong = |object: &Arc<Object>| object.revision != applied.revision;
            let view = running.store.view(Consistency::Local).await;
            let behind = view.is_ok_and(|view| view.revision() < applied.revision);
            if behind || applied.objects.iter().any(wrong) {
                return Outcome::Unknown { reason: "inconsistent response".to_owned() };
            }
            Outcome::Applied { revision: applied.revision }
        }
        Err(WriteError::Rejected(Rejection::Conflict { key, current, .. })) => {
            Outcome::Conflict { key, current }
        }
        Err(WriteError::Rejected(Rejection::StaleEpoch { key, current, .. })) => {
            Outcome::StaleEpoch { key, current }
        }
        Err(WriteError::Rejected(other)) => Outcome::Rejected { reason: other.to_string() },
        Err(WriteError::Unknown(doubt)) => Outcome::Unknown { reason: doubt.to_string() },
    }
}

fn store_guard(precondition: &Precondition) -> store::Precondition {
    match precondition {
        Precondition::Absent { key } => store::Precondition::Absent { key: key.clone() },
        Precondition::At { key, revision, .. } => {
            store::Precondition::AtRevision { key: key.clone(), revision: *revision }
        }
        Precondition::Lease { key, epoch } => {
            store::Precondition::Lease { key: key.clone(), epoch: epoch.clone() }
        }
    }
}

fn store_op(op: &Op) -> store::Op {
    match op {
        Op::Delete { key } => store::Op::Delete { key: key.clone() },
        Op::Put { key, token, epoch, expires } => {
            let head = "{\"resourceVersion\":\"";
            let padding = "x".repeat(PADDING);
            let value = format!("{head}\",\"token\":{token},\"padding\":\"{padding}\"}}");
            let mut fields = vec![("node".to_owned(), node_of(*token).to_string())];
            fields.extend(epoch.clone().map(|epoch| ("epoch".to_owned(), epoch)));
            store::Op::Put(store::Put {
                key: key.clone(),
                value: value.into(),
                splice_at: Some(head.len() as u32),
                labels: Vec::new(),
                fields,
                ttl: expires.then(|| Duration::from_secs(1 + token % 5)),
            })
        }
    }
}
