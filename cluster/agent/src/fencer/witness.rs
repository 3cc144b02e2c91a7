//! This node as a witness: it grants every promise that another node asks for, and reports the last one to the servers.

use std::net::SocketAddr;

use fencing::{Ledger, Statement};
use parking_lot::Mutex;
use tokio::time::Instant;

pub struct WitnessService {
    address: SocketAddr,
    /// This clock stops while the machine is suspended, which only delays a consent.
    started: Instant,
    ledger: Mutex<Ledger>,
}

impl WitnessService {
    /// `address` is that of this agent. No earlier agent may still serve there.
    pub fn new(address: SocketAddr) -> WitnessService {
        WitnessService { address, started: Instant::now(), ledger: Mutex::new(Ledger::new(rand::random())) }
    }

    pub fn promise(&self, node: &str) {
        let mut ledger = self.ledger.lock();
        ledger.grant(node, self.started.elapsed());
    }

    pub fn statement(&self, node: &str) -> Statement {
        let ledger = self.ledger.lock();
        Statement { witness: self.address, silence: ledger.silence(node, self.started.elapsed()) }
    }
}
