//! Probes whether the machine of a node answers.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};
use tokio::net::TcpStream;

/// Time limit of [`machine_answers`]. Allows for one lost packet.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the machine accepts or refuses a connection to its agent's port. The kernel does that also while
/// the agent is dead or hangs.
pub async fn machine_answers(agent: SocketAddr) -> bool {
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(agent)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_machine_answers_if_it_accepts_or_refuses_connections() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(machine_answers(address).await, "the agent hangs");
        drop(listener);
        assert!(machine_answers(address).await, "the agent is dead");
    }
}
