//! This node as a witness: it grants every promise that another node asks for, and reports the last one to the servers.

use std::net::SocketAddr;
use std::time::Duration;

use fencing::{Ledger, Statement};
use parking_lot::Mutex;

pub struct WitnessService {
    address: SocketAddr,
    clock: fn() -> Duration,
    started: Duration,
    ledger: Mutex<Ledger>,
}

impl WitnessService {
    /// `address` is that of this agent. No earlier agent may still serve there. No time daemon may slew `clock`.
    pub fn new(address: SocketAddr, clock: fn() -> Duration) -> WitnessService {
        WitnessService { address, clock, started: clock(), ledger: Mutex::new(Ledger::new(rand::random())) }
    }

    pub fn promise(&self, node: &str) {
        let mut ledger = self.ledger.lock();
        ledger.grant(node, self.uptime());
    }

    pub fn statement(&self, node: &str) -> Statement {
        let ledger = self.ledger.lock();
        Statement { witness: self.address, silence: ledger.silence(node, self.uptime()) }
    }

    fn uptime(&self) -> Duration {
        (self.clock)().saturating_sub(self.started)
    }
}
