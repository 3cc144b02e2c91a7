//! Runs the tunnel of a node, and tells the node whether this server also reaches it directly.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::Backoff;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tunnel::reverse::{Reach, ServerEnd};

use super::dial::{Agents, CONNECT_TIMEOUT};
use super::endpoint::Endpoint;
use super::tunnels::Tunnel;

/// Time limit of the first of two direct attempts.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);
/// Pauses after a check without a result. A new node has no serving certificate at first.
const UNCLEAR: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(10));
/// Pauses while the node is not reached directly. They begin short, because the cause may have been an overload.
const CLOSED: Backoff = Backoff::jittered(Duration::from_secs(5), Duration::from_secs(60));
/// Shortest time between two checks of a node that is reached directly.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);

impl Agents {
    /// Returns when the tunnel has ended. `address` is that of the agent, and `source` that from which it has connected.
    pub(crate) async fn keep_tunnel(
        &self,
        node: &str,
        (address, source): (SocketAddr, IpAddr),
        connection: impl https::Stream + 'static,
    ) -> io::Result<()> {
        let (end, run) = ServerEnd::start(connection).await?;
        let entry = self.tunnels.add(node, end);
        let agent = Endpoint::of_agent(node, address.ip().to_string(), address.port());
        let closed = if source.to_canonical() == address.ip() { Reach::Firewall } else { Reach::Nat };
        tokio::select! {
            () = run => Ok(()),
            () = entry.tunnel.displaced.cancelled() => Ok(()),
            reported = self.report_reach(&entry.tunnel, &agent, closed) => reported,
        }
    }

    /// Returns only if the tunnel fails. `closed`: the result for a node that is not reached directly.
    async fn report_reach(&self, tunnel: &Tunnel, agent: &Endpoint, closed: Reach) -> io::Result<()> {
        let (mut unclear, mut while_closed) = (UNCLEAR, CLOSED);
        loop {
            // Boxed, so that idle tunnels do not keep the memory of a handshake.
            let Some(is_direct) = Box::pin(self.is_direct(tunnel, agent, closed)).await else {
                sleep(unclear.next_delay()).await;
                continue;
            };
            let reach = if is_direct { Reach::Direct } else { closed };
            let before = tunnel.reach.lock().replace(reach);
            if before != Some(reach) {
                tunnel.end.report(reach).await?;
                while_closed.reset();
            }
            if is_direct {
                sleep(SHORTEST_PAUSE).await;
                // A minute in a small cluster.
                let interval = rules::nodes::status_interval(self.routes.len()) / 5;
                let _ = timeout(interval, tunnel.doubt.notified()).await;
            } else {
                sleep(while_closed.next_delay()).await;
            }
        }
    }

    /// Returns `None` if that cannot be told yet. The port counts as closed only if the tunnel works before and after a failure.
    async fn is_direct(&self, tunnel: &Tunnel, agent: &Endpoint, closed: Reach) -> Option<bool> {
        if let Ok(Ok(_)) = timeout(FIRST_ATTEMPT, self.connect_directly(agent)).await {
            return Some(true);
        }
        let through_tunnel = async || timeout(CONNECT_TIMEOUT, tunnel.end.connect()).await.ok()?.ok();
        let has_certificate = self.secure(agent, Box::new(through_tunnel().await?)).await.is_ok();
        if let Ok(Ok(tcp)) =
            timeout(CONNECT_TIMEOUT, TcpStream::connect((agent.host.as_str(), agent.port))).await
        {
            let is_own = self.secure(agent, Box::new(tcp)).await.is_ok();
            // Without a certificate, only the source of its tunnel tells the agent from another machine at its address.
            if is_own || !has_certificate {
                return (is_own || closed != Reach::Nat).then_some(true);
            }
        }
        through_tunnel().await.map(|_| false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::json::json;
    use pki::Pki;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::nodes::target::agent_endpoint;

    /// Nothing listens at this port.
    const ADDRESS: ([u8; 4], u16) = ([127, 0, 0, 1], 1);

    /// Acts as an agent: it greets with its name, or else takes `/dial` and greets as a kubelet behind it.
    async fn respond(
        stream: impl AsyncRead + AsyncWrite + Unpin,
        tls: TlsAcceptor,
        name: &str,
    ) -> io::Result<()> {
        let mut stream = tls.accept(stream).await?;
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await?);
        }
        if !request.starts_with(b"GET /dial/127.0.0.1/2 ") {
            stream.write_all(name.as_bytes()).await?;
            return stream.shutdown().await;
        }
        stream
            .write_all(b"HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: tcp\r\n\r\n")
            .await?;
        let mut kubelet = tls.accept(stream).await?;
        kubelet.write_all(b"kubelet").await?;
        kubelet.shutdown().await
    }

    /// Opens a tunnel under the name `node`, behind which an agent has the certificate of `owner`.
    fn open(
        agents: &Arc<Agents>,
        pki: &Pki,
        (node, owner): (&'static str, &'static str),
        source: [u8; 4],
    ) -> UnboundedReceiver<Reach> {
        let tls = pki.api_tls(&format!("system:node:{owner}"), vec!["127.0.0.1".to_owned()]).unwrap();
        let tls = TlsAcceptor::from(Arc::new(tls));
        let ((near, far), (report, reports)) = (tokio::io::duplex(1 << 16), unbounded_channel());
        let accept = move |stream| drop(tokio::spawn(respond(stream, tls.clone(), owner)));
        tokio::spawn(tunnel::reverse::serve(far, Duration::from_secs(60), accept, move |reach| {
            _ = report.send(reach)
        }));
        let agents = agents.clone();
        tokio::spawn(async move { agents.keep_tunnel(node, (ADDRESS.into(), source.into()), near).await });
        reports
    }

    async fn greeting(agents: &Agents, target: &Endpoint) -> Result<String, String> {
        let mut stream = agents.connect_agent(target).await.map_err(|status| status.message)?;
        stream.write_all(b"\r\n\r\n").await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        Ok(text)
    }

    #[tokio::test]
    async fn nodes_with_one_address_get_only_their_own_connections() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let agents = Arc::new(Agents::new(&pki, false).unwrap());
        let agent = |node| Endpoint::of_agent(node, "127.0.0.1".to_owned(), ADDRESS.1);
        assert_eq!(open(&agents, &pki, ("n1", "n1"), [192, 0, 2, 1]).recv().await, Some(Reach::Nat));
        assert_eq!(open(&agents, &pki, ("n2", "n2"), ADDRESS.0).recv().await, Some(Reach::Firewall));
        for node in ["n1", "n2"] {
            assert_eq!(greeting(&agents, &agent(node)).await.as_deref(), Ok(node));
        }
        assert!(greeting(&agents, &agent("n3")).await.unwrap_err().contains("refused"));

        let with_kubelet = json!({"metadata": {"annotations": {api::NETWORK_AGENT_PORT: "1"}}, "status": {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 2}},
            "nodeInfo": {"containerRuntimeVersion": "containerd://2.0"}}});
        agents.routes.set("n2", Some(&with_kubelet));
        let kubelet = agent_endpoint("n2", &with_kubelet).unwrap();
        assert_eq!(greeting(&agents, &kubelet).await.as_deref(), Ok("kubelet"));

        // A node that passes its tunnel on to another one.
        let _reports = open(&agents, &pki, ("n4", "n1"), [192, 0, 2, 1]);
        let stream = agents.tunnels.connect("n4", Duration::from_secs(30)).await.unwrap();
        let refusal = agents.secure(&agent("n4"), Box::new(stream)).await.err().unwrap();
        assert!(refusal.message.contains("its certificate is that of"), "{refusal}");
    }
}
