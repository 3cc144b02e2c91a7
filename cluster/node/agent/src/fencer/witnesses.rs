//! Requests for promises. They are sent in every interval while a pod asks for fencing, so an emergency uses no new path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fencing::{Promises, Witness};
use parking_lot::Mutex;
use rules::fencing::conditions::Unfenced;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::choice;
use super::host::FenceHost;
use crate::contact::neighbours::{Candidate, Neighbours};

/// Number of intervals without a promise after which a witness is replaced.
const MISSED_ROUNDS: u32 = 5;
/// Number of intervals for which witnesses are chosen after a pod last needed them.
const IDLE_ROUNDS: u32 = 30;

pub struct Witnesses {
    node_name: String,
    neighbours: Arc<Neighbours>,
    host: Arc<dyn FenceHost>,
    interval: Duration,
    state: Mutex<State>,
    is_needed: Notify,
}

#[derive(Default)]
struct State {
    promises: Promises,
    /// Witnesses in the terms of pods, with the last time at which a pod named each.
    declared: BTreeMap<SocketAddr, Instant>,
    needed_at: Option<Instant>,
    chosen: Vec<Witness>,
    /// Why none is chosen; `None` while it is too early to say.
    failure: Option<Unfenced>,
    /// Number of consecutive rounds in which other nodes were reachable for the servers, but none responded.
    failed_rounds: u32,
}

impl Witnesses {
    pub fn new(
        node_name: &str,
        neighbours: Arc<Neighbours>,
        host: Arc<dyn FenceHost>,
        interval: Duration,
    ) -> Witnesses {
        let node_name = node_name.to_owned();
        Witnesses { node_name, neighbours, host, interval, state: Mutex::default(), is_needed: Notify::new() }
    }

    pub fn promises(&self) -> Promises {
        self.state.lock().promises.clone()
    }

    /// Returns the witnesses for new declarations.
    pub fn chosen(&self) -> Result<Vec<Witness>, Unfenced> {
        self.keep_asking(&[]);
        let state = self.state.lock();
        if state.chosen.is_empty() {
            Err(state.failure.unwrap_or(Unfenced::Starting))
        } else {
            Ok(state.chosen.clone())
        }
    }

    /// Includes these witnesses in the next rounds, whether they are chosen or not.
    pub fn keep_asking(&self, witnesses: &[Witness]) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.declared.extend(witnesses.iter().map(|witness| (witness.address, now)));
        if state.needed_at.replace(now).is_none() {
            self.is_needed.notify_one();
        }
    }

    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.is_needed.notified().await;
            let mut requests = JoinSet::new();
            for round in (0..).take_while(|_| !self.reset_if_idle()) {
                let next = Instant::now() + self.interval;
                let mut ranked = self.neighbours.candidates();
                ranked.iter_mut().for_each(|candidates| choice::rank(&self.node_name, candidates));
                for address in self.addresses(ranked.as_deref().unwrap_or_default(), round) {
                    requests.spawn(self.clone().ask(address));
                }
                // A slow response still counts when it arrives.
                while let Ok(Some(_)) = timeout_at(next, requests.join_next()).await {}
                ranked.inspect(|ranked| self.choose(ranked));
                sleep_until(next).await;
            }
        }
    }

    fn reset_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.needed_at.is_none_or(|at| at.elapsed() > self.interval * IDLE_ROUNDS);
        if is_idle {
            *state = State::default();
        }
        is_idle
    }

    /// Returns the agents to ask in a round.
    fn addresses(&self, ranked: &[Candidate], round: usize) -> BTreeSet<SocketAddr> {
        let mut state = self.state.lock();
        state.declared.retain(|_, named| named.elapsed() < self.interval * MISSED_ROUNDS);
        let trials = choice::trials(ranked, &state.chosen, round);
        let undeclared = state.chosen.iter().chain(&trials).map(|witness| witness.address);
        undeclared.chain(state.declared.keys().copied()).collect()
    }

    async fn ask(self: Arc<Self>, address: SocketAddr) {
        let sent = self.host.now();
        match self.neighbours.ask_for_promise(address).await {
            Ok(()) => self.state.lock().promises.record(address, sent),
            Err(error) => tracing::debug!(%address, %error, "witness did not respond"),
        }
    }

    fn choose(&self, ranked: &[Candidate]) {
        let oldest = self.host.now().saturating_sub(self.interval * MISSED_ROUNDS);
        let mut state = self.state.lock();
        state.promises.witnesses.retain(|_, sent| *sent >= oldest);
        state.chosen =
            choice::choose(ranked, |witness| state.promises.witnesses.contains_key(&witness.address));
        let has_others = ranked.iter().any(|candidate| candidate.is_reachable);
        let has_failed = has_others && state.chosen.is_empty();
        state.failed_rounds = if has_failed { state.failed_rounds.saturating_add(1) } else { 0 };
        state.failure = match has_others {
            true => (state.failed_rounds >= MISSED_ROUNDS).then_some(Unfenced::WitnessesUnreachable),
            false => Some(Unfenced::NoOtherNode),
        };
    }
}
