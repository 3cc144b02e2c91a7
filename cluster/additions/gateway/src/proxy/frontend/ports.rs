//! Opens and closes the ports of the routing table.

use super::{connection, udp};
use crate::config::Protocol;
use crate::proxy::{socket, state::State};
use std::{collections::HashMap, io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_util::sync::CancellationToken;

/// With this many open connections, new ones wait in the kernel's queue, which is checked at an interval.
const CONNECTIONS: usize = 100_000;
const FULL_PAUSE: Duration = Duration::from_millis(100);

pub struct Ports {
    state: Arc<State>,
    address: Option<IpAddr>,
    open: HashMap<(u16, Protocol), (CancellationToken, JoinHandle<()>)>,
}

impl Ports {
    pub fn new(state: Arc<State>, address: Option<IpAddr>) -> Self {
        Self { state, address, open: HashMap::new() }
    }

    /// Returns a port that cannot be opened, after trying all.
    pub async fn update(&mut self) -> Result<(), (u16, io::Error)> {
        let routing = self.state.routing.load_full();
        let wanted: Vec<_> = routing.config.ports.iter().map(|port| (port.number, port.protocol)).collect();
        let closed: Vec<_> = self.open.extract_if(|port, _| !wanted.contains(port)).collect();
        for (_, (close, task)) in closed {
            close.cancel();
            // Another protocol may need its number.
            _ = task.await;
        }
        let mut result = Ok(());
        for port in wanted {
            if !self.open.contains_key(&port) && !self.state.closing.is_cancelled() {
                result = result.and(self.listen(port.0, port.1).map_err(|error| (port.0, error)));
            }
        }
        result
    }

    fn listen(&mut self, port: u16, protocol: Protocol) -> io::Result<()> {
        let state = self.state.clone();
        let close = self.state.closing.child_token();
        let task = match protocol {
            Protocol::Udp => {
                tokio::spawn(udp::serve(state, socket::listen_udp(self.address, port)?, port, close.clone()))
            }
            _ => tokio::spawn(accept(
                state,
                socket::listen(self.address, port)?,
                (port, protocol),
                close.clone(),
            )),
        };
        self.open.insert((port, protocol), (close, task));
        Ok(())
    }
}

async fn accept(state: Arc<State>, listener: TcpListener, port: (u16, Protocol), close: CancellationToken) {
    let next = || async {
        while state.connections.len() >= CONNECTIONS {
            tokio::time::sleep(FULL_PAUSE).await;
        }
        socket::accept(&listener).await
    };
    while let Some((stream, client)) = close.run_until_cancelled(next()).await {
        state.connections.spawn(connection::serve(state.clone(), stream, client, port, close.child_token()));
    }
}
