//! A stub resolver: it repeats a query over TCP after truncation, and without EDNS after FORMERR.

use std::net::SocketAddr;
use std::time::Duration;

use test_support::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::case::Ask;
use super::wire::*;

#[derive(Clone, Copy)]
pub struct Client {
    pub server: SocketAddr,
    /// Number of datagrams for one query, and the timeout of each.
    pub attempts: u32,
    pub timeout: Duration,
}

/// A query, and the bytes of its response.
pub struct Exchange {
    pub ask: Ask,
    pub response: Option<Vec<u8>>,
}

impl Client {
    /// Returns all exchanges. The last one has the result.
    pub async fn resolve(&self, ask: &Ask) -> Vec<Exchange> {
        let mut ask = ask.clone();
        let mut exchanges = Vec::new();
        loop {
            let query = ask.query.to_bytes();
            let response = if ask.is_tcp { self.over_tcp(&query).await } else { self.over_udp(&query).await };
            let flags = response.as_ref().map_or(0, |bytes| number(bytes, 2));
            exchanges.push(Exchange { ask: ask.clone(), response });
            if flags & TC != 0 && !ask.is_tcp {
                ask.is_tcp = true;
            } else if flags & CODE != FORMERR || ask.query.opt.take().is_none() {
                return exchanges;
            }
        }
    }

    async fn over_udp(&self, query: &[u8]) -> Option<Vec<u8>> {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.connect(self.server).await.unwrap();
        let mut response = Vec::with_capacity(1 << 16);
        for _ in 0..self.attempts {
            socket.send(query).await.unwrap();
            if let Ok(received) = timeout(self.timeout, socket.recv_buf(&mut response)).await {
                received.unwrap();
                return Some(response);
            }
        }
        None
    }

    async fn over_tcp(&self, query: &[u8]) -> Option<Vec<u8>> {
        let exchange = async {
            let mut stream = TcpStream::connect(self.server).await?;
            stream.write_all(&[&numbers(&[query.len() as u16]), query].concat()).await?;
            let mut response = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut response).await.map(|_| response)
        };
        timeout(wait::TIMEOUT, exchange).await.expect("the server responds or closes the connection").ok()
    }
}
