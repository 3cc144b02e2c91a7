//! Signs a browser in: it exchanges the ticket of a link for the token of this process.
//!
//! Invariants
//! - A ticket works once. All users can read a browser's arguments, so a ticket among them works only for its own user.
//! - The token is in no URL, and in no cookie, which other ports would receive. It ends with this process.

use std::collections::HashMap;
use std::io::Write;
use std::sync::{Mutex, PoisonError};

use base::Secret;
use sha2::{Digest, Sha256};

pub struct Session {
    port: u16,
    token: Secret,
    /// Digests of the unused tickets, each with the user to whom it is restricted.
    tickets: Mutex<HashMap<Vec<u8>, Option<u32>>>,
}

impl Session {
    pub fn new(port: u16) -> Session {
        Session { port, token: random_text().into(), tickets: Mutex::default() }
    }

    /// Returns a link with a new ticket.
    pub fn link(&self, only_uid: Option<u32>) -> String {
        let ticket = random_text();
        self.tickets
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(digest(ticket.as_bytes()), only_uid);
        format!("http://127.0.0.1:{}/console/?ticket={ticket}", self.port)
    }

    /// Consumes a ticket that has arrived from a port of 127.0.0.1, and returns the token. Replaces a printed link.
    pub fn redeem(&self, ticket: &[u8], peer_port: u16) -> Option<&str> {
        let mut tickets = self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let only_uid = *tickets.get(&digest(ticket))?;
        if only_uid.is_some() && only_uid != socket_owner(peer_port, self.port) {
            return None;
        }
        tickets.remove(&digest(ticket));
        drop(tickets);
        if only_uid.is_none() {
            // The reader of the first link may have closed the pipe.
            drop(writeln!(
                std::io::stdout(),
                "A browser has signed in. For another one: {}",
                self.link(None)
            ));
        }
        Some(self.token.expose().as_str())
    }

    pub fn accepts(&self, token: &[u8]) -> bool {
        digest(token) == digest(self.token.expose().as_bytes())
    }
}

fn random_text() -> String {
    hex::encode(rand::random::<[u8; 24]>())
}

/// The time of a comparison of digests reveals nothing about the secret.
fn digest(secret: &[u8]) -> Vec<u8> {
    Sha256::digest(secret).to_vec()
}

/// Returns the user of the established connection between two ports of 127.0.0.1 (proc_net(5)).
fn socket_owner(from: u16, to: u16) -> Option<u32> {
    let loopback = u32::from_ne_bytes([127, 0, 0, 1]);
    let connection = format!(" {loopback:08X}:{from:04X} {loopback:08X}:{to:04X} 01 ");
    // A read of the table can miss a line while other sockets close.
    (0..3).find_map(|_| {
        let table = base::system_file::read("/proc/thread-self/net/tcp").ok()?;
        table.lines().find(|line| line.contains(&connection))?.split_whitespace().nth(7)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_works_once_and_only_for_its_user() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let stream = std::net::TcpStream::connect(address).unwrap();
        let (session, peer) = (Session::new(address.port()), stream.local_addr().unwrap().port());
        let uid = rustix::process::geteuid().as_raw();
        for (only_uid, works) in [(None, true), (Some(uid), true), (Some(uid + 1), false)] {
            let link = session.link(only_uid);
            let ticket = link.split_once('=').unwrap().1.as_bytes();
            assert!(!session.accepts(ticket));
            assert_eq!(
                session.redeem(ticket, peer).is_some_and(|token| session.accepts(token.as_bytes())),
                works
            );
            assert_eq!(session.redeem(ticket, peer), None);
        }
    }
}
