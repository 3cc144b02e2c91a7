//! The name server of a local cluster's nodes. It relays queries to the current name servers of the host. These can be on a
//! loopback address, or behind a VPN, and change when a laptop joins another network.
//!
//! Invariant: it listens only in the cluster's network, and connects only to those name servers. Without egress, it
//! connects to none.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};

use super::outbound::HOST_NAME;
use host::{http_server, netns, private_files};

/// Limit of open queries over UDP, and of connections. Further ones are dropped, and clients repeat them.
const OPEN_MAX: usize = 256;
/// Lifetime of a query or a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MESSAGE_BYTES: usize = 64 << 10;
/// The answer of the second server still arrives within the one second for which the cluster DNS waits.
const NEGATIVE_DELAY: Duration = Duration::from_millis(700);
const TTL_SECONDS: u32 = 30;

struct Resolver {
    /// Name servers of the host; `None` without egress.
    servers: Option<watch::Receiver<Vec<SocketAddr>>>,
    /// Address of [`HOST_NAME`].
    host: Ipv4Addr,
}

/// Listens on port 53 of `ip` in the network namespace, and answers in the background. `of_nodes` is kept as a copy of the
/// host's resolv.conf with that address as its name server.
pub fn start(
    namespace: &Path,
    ip: IpAddr,
    of_nodes: PathBuf,
    host: Ipv4Addr,
    has_egress: bool,
) -> Result<()> {
    let servers = host::name_servers::follow(vec![host::name_servers::RESOLV_CONF.into()], move || {
        let servers = host::name_servers::read(Path::new(host::name_servers::RESOLV_CONF))?;
        // The file can be missing.
        let text = base::system_file::read(host::name_servers::RESOLV_CONF).unwrap_or_default();
        private_files::write(&of_nodes, with_relay(&text, ip).as_bytes())?;
        Ok(servers)
    })?;
    let address = SocketAddr::new(ip, 53);
    let (socket, listener) = netns::run_in(namespace, move || {
        Ok((std::net::UdpSocket::bind(address)?, std::net::TcpListener::bind(address)?))
    })?;
    socket.set_nonblocking(true)?;
    listener.set_nonblocking(true)?;
    let resolver = Arc::new(Resolver { servers: has_egress.then_some(servers), host });
    tokio::spawn(serve_udp(Arc::new(UdpSocket::from_std(socket)?), resolver.clone()));
    tokio::spawn(serve_tcp(TcpListener::from_std(listener)?, resolver));
    Ok(())
}

fn with_relay(text: &str, relay: IpAddr) -> String {
    let others: Vec<&str> =
        text.lines().filter(|line| !line.trim_start().starts_with("nameserver")).collect();
    format!("nameserver {relay}\n{}\n", others.join("\n"))
}

impl Resolver {
    /// Answers a query. `exchange` sends it to one name server of the host.
    async fn answer<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        query: &[u8],
        exchange: impl Fn(SocketAddr) -> F,
    ) -> io::Result<Vec<u8>> {
        let parsed = Message::from_vec(query).map_err(io::Error::other)?;
        let mut response = Message::response(parsed.metadata.id, parsed.metadata.op_code);
        response.metadata.recursion_desired = parsed.metadata.recursion_desired;
        response.metadata.recursion_available = true;
        response.queries = parsed.queries;
        let question = response.queries.first().ok_or(io::ErrorKind::InvalidData)?;
        match question.name().to_ascii().to_lowercase().strip_prefix(HOST_NAME) {
            Some(".") if question.query_type() == RecordType::A => {
                let record =
                    Record::from_rdata(question.name().clone(), TTL_SECONDS, RData::A(self.host.into()));
                response.answers.push(record);
            }
            Some(".") => {}
            // Clients first try the name with each search domain, and some give up at a failure.
            Some(domain) if domain.starts_with('.') => {
                response.metadata.response_code = ResponseCode::NXDomain
            }
            _ => {
                let servers = self.servers.iter().flat_map(|servers| servers.borrow().clone());
                match best_answer(servers.map(exchange).collect()).await {
                    Ok(answer) => return Ok(answer),
                    Err(_) => response.metadata.response_code = ResponseCode::ServFail,
                }
            }
        }
        response.to_vec().map_err(io::Error::other)
    }
}

/// Races the exchanges with the name servers. Only the first may know the names of a VPN, so a later one's NXDOMAIN waits a
/// little for the earlier ones. As in the C library, a server that fails or refuses does not count.
async fn best_answer(exchanges: Vec<impl Future<Output = io::Result<Vec<u8>>>>) -> io::Result<Vec<u8>> {
    let failures = &watch::Sender::new(0_usize);
    let mut attempts = Vec::new();
    for (earlier, exchange) in exchanges.into_iter().enumerate() {
        attempts.push(async move {
            let answer = exchange.await.unwrap_or_default();
            match answer.get(3).map(|flags| ResponseCode::from_low(flags & 0xf)) {
                None | Some(ResponseCode::ServFail | ResponseCode::Refused) => {
                    failures.send_modify(|count| *count += 1);
                    return Err(io::ErrorKind::Other.into());
                }
                Some(ResponseCode::NXDomain) => {
                    let mut failures = failures.subscribe();
                    let all_failed = async { failures.wait_for(|count| *count >= earlier).await.map(drop) };
                    drop(tokio::time::timeout(NEGATIVE_DELAY, all_failed).await);
                }
                Some(_) => {}
            }
            Ok(answer)
        });
    }
    https::dial::race(attempts).await
}

async fn serve_udp(socket: Arc<UdpSocket>, resolver: Arc<Resolver>) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    let mut buffer = vec![0_u8; MESSAGE_BYTES];
    loop {
        let (query, client) = match socket.recv_from(&mut buffer).await {
            Ok((length, client)) => (buffer[..length].to_vec(), client),
            Err(error) => {
                tracing::warn!(%error, "receiving a DNS query failed");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        let (socket, resolver) = (socket.clone(), resolver.clone());
        spawn(&open, async move {
            let answer = resolver.answer(&query, |server| exchange_udp(server, &query)).await?;
            socket.send_to(&answer, client).await.map(drop)
        });
    }
}

async fn serve_tcp(listener: TcpListener, resolver: Arc<Resolver>) {
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    loop {
        let (mut client, _) = http_server::accept(&listener).await;
        let resolver = resolver.clone();
        spawn(&open, async move {
            loop {
                let query = read_message(&mut client).await?;
                let answer = resolver.answer(&query, |server| exchange_tcp(server, &query)).await?;
                write_message(&mut client, &answer).await?;
            }
        });
    }
}

async fn exchange_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let upstream = UdpSocket::bind((any, 0)).await?;
    upstream.connect(server).await?;
    upstream.send(query).await?;
    let mut answer = Vec::with_capacity(MESSAGE_BYTES);
    upstream.recv_buf(&mut answer).await?;
    Ok(answer)
}

async fn exchange_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut upstream = TcpStream::connect(server).await?;
    write_message(&mut upstream, query).await?;
    read_message(&mut upstream).await
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0_u8; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).await
}

fn spawn(open: &Arc<Semaphore>, relay: impl Future<Output = io::Result<()>> + Send + 'static) {
    let Ok(permit) = open.clone().try_acquire_owned() else { return };
    tokio::spawn(async move {
        let result = tokio::time::timeout(TIMEOUT, relay).await;
        tracing::debug!(?result, "DNS query relayed");
        drop(permit);
    });
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;

    use super::*;

    const HOST: Ipv4Addr = Ipv4Addr::new(10, 200, 0, 3);

    fn query(name: &str, kind: RecordType) -> Vec<u8> {
        Message::query().add_query(Query::query(name.parse().unwrap(), kind)).to_vec().unwrap()
    }

    #[test]
    fn only_the_name_servers_are_replaced() {
        let text = with_relay("search test\nnameserver 127.0.0.11\noptions ndots:0", [10, 200, 0, 1].into());
        assert_eq!(text, "nameserver 10.200.0.1\nsearch test\noptions ndots:0\n");
    }

    #[tokio::test]
    async fn without_egress_only_the_host_has_a_name() {
        for (name, kind, expected) in [
            ("Host.trireme.internal.", RecordType::A, (ResponseCode::NoError, 1)),
            ("host.trireme.internal.", RecordType::AAAA, (ResponseCode::NoError, 0)),
            ("host.trireme.internal.corp.example.", RecordType::A, (ResponseCode::NXDomain, 0)),
            ("example.org.", RecordType::A, (ResponseCode::ServFail, 0)),
        ] {
            let exchange = async |server| panic!("a query was sent to {server}");
            let answer = Resolver { servers: None, host: HOST }.answer(&query(name, kind), exchange).await;
            let answer = Message::from_vec(&answer.unwrap()).unwrap();
            assert_eq!((answer.metadata.response_code, answer.answers.len()), expected, "{name}");
        }
    }

    /// Each server has a delay and a response code. The first byte of an answer names its server.
    #[tokio::test(start_paused = true)]
    async fn a_slow_first_server_wins_over_a_denial_of_the_second() {
        let [found, failed, denied, refused] = [0, 2, 3, 5];
        for (servers, expected) in [
            ([(600, found), (1, denied)], Some(0)),
            ([(600, found), (1, found)], Some(1)),
            ([(1, refused), (1, denied)], Some(1)),
            ([(5000, found), (1, denied)], Some(1)),
            ([(1, failed), (1, refused)], None),
        ] {
            let exchange = async |(index, (millis, code))| {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                Ok(vec![index, 0, 0, code])
            };
            let answer = best_answer((0_u8..).zip(servers).map(exchange).collect()).await;
            assert_eq!(answer.ok().map(|answer| answer[0]), expected, "{servers:?}");
        }
    }

    #[tokio::test]
    async fn a_silent_server_and_an_unanswered_query_do_not_hold_up_the_next() {
        let bind = || async { UdpSocket::bind("127.0.0.1:0").await.unwrap() };
        let (client, relay, server) = (bind().await, bind().await, bind().await);
        client.connect(relay.local_addr().unwrap()).await.unwrap();
        let silent = bind().await;
        let servers = [&silent, &server].map(|socket| socket.local_addr().unwrap());
        let resolver = Resolver { servers: Some(watch::channel(servers.into()).1), host: HOST };
        tokio::spawn(serve_udp(Arc::new(relay), Arc::new(resolver)));
        let mut message = [0_u8; 100];
        client.send(&query("a.", RecordType::A)).await.unwrap();
        server.recv_from(&mut message).await.unwrap();
        client.send(&query("b.", RecordType::A)).await.unwrap();
        let (_, sender) = server.recv_from(&mut message).await.unwrap();
        server.send_to(b"ANS0", sender).await.unwrap();
        let length = client.recv(&mut message).await.unwrap();
        assert_eq!(&message[..length], b"ANS0");
    }
}
