//! Forwards ports of 127.0.0.1 to pods, as `kubectl port-forward` does. Each connection gets its own WebSocket.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};
use tokio_util::sync::CancellationToken;

use super::upgrade::{self, Upgrade};
use host::http_server;

/// Each message begins with its channel. The first message of each channel has only the number of the port.
const PROTOCOL: &str = "v4.channel.k8s.io";
const DATA_CHANNEL: u8 = 0;
const CHANNELS: usize = 2;
const BLOCK_BYTES: usize = 32 * 1024;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Forward {
    namespace: String,
    pod: String,
    port: NonZeroU16,
    /// In a request, 0 selects a free port.
    local_port: u16,
    /// Failure of the connection that has ended last.
    #[serde(skip_deserializing)]
    error: Option<String>,
    #[serde(skip)]
    stopped: CancellationToken,
}

pub struct Forwards {
    client: kube::Client,
    by_local_port: Mutex<BTreeMap<u16, Forward>>,
}

impl Forwards {
    pub fn new(client: kube::Client) -> Arc<Self> {
        Arc::new(Forwards { client, by_local_port: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u16, Forward>> {
        self.by_local_port.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn list(&self) -> Vec<Forward> {
        self.lock().values().cloned().collect()
    }

    pub async fn start(self: &Arc<Self>, mut forward: Forward) -> Result<()> {
        for name in [&forward.namespace, &forward.pod] {
            ensure!(
                api::formats::names::subdomain(name).is_empty(),
                "{name:?} is not the name of a namespace or a pod"
            );
        }
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, forward.local_port)).await.with_context(|| {
                format!("Choose another local port. Cannot listen on 127.0.0.1:{}", forward.local_port)
            })?;
        forward.local_port = listener.local_addr()?.port();
        self.lock().insert(forward.local_port, forward.clone());
        let stopped = forward.stopped.clone();
        tokio::spawn(stopped.run_until_cancelled_owned(self.clone().accept(listener, forward)));
        Ok(())
    }

    /// Closes the port and its connections, if it is forwarded.
    pub fn stop(&self, local_port: u16) {
        if let Some(forward) = self.lock().remove(&local_port) {
            forward.stopped.cancel();
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, forward: Forward) {
        loop {
            let (stream, _) = http_server::accept(&listener).await;
            let (forwards, forward) = (self.clone(), forward.clone());
            tokio::spawn(forward.stopped.clone().run_until_cancelled_owned(async move {
                let result = forwards.connect(stream, &forward).await;
                if let Some(listed) = forwards.lock().get_mut(&forward.local_port) {
                    listed.error = result.err().map(|error| format!("{error:#}"));
                }
            }));
        }
    }

    async fn connect(&self, stream: TcpStream, Forward { namespace, pod, port, .. }: &Forward) -> Result<()> {
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/portforward?ports={port}");
        let headers = HeaderMap::from_iter([
            (header::CONNECTION, "Upgrade".parse()?),
            (header::UPGRADE, "websocket".parse()?),
            (header::SEC_WEBSOCKET_VERSION, "13".parse()?),
            (header::SEC_WEBSOCKET_KEY, generate_key().parse()?),
            (header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL.parse()?),
        ]);
        match upgrade::request(&self.client, &path, headers).await? {
            Upgrade::Accepted(_, server) => {
                relay(stream, WebSocketStream::from_raw_socket(server, Role::Client, None).await).await
            }
            Upgrade::Refused(_, text) => {
                let status: Value = serde_json::from_str(&text).unwrap_or_default();
                bail!("{}", status["message"].as_str().unwrap_or(&text))
            }
        }
    }
}

/// Copies data until either side closes: the protocol cannot close only one direction. Fails with an error of the node.
async fn relay(
    mut client: TcpStream,
    pod: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<()> {
    let (mut from_client, mut to_client) = client.split();
    let (mut to_pod, mut from_pod) = pod.split();
    let up = async {
        let mut block = vec![DATA_CHANNEL; 1 + BLOCK_BYTES];
        while let Ok(length @ 1..) = from_client.read(&mut block[1..]).await {
            if to_pod.send(Message::binary(block[..=length].to_vec())).await.is_err() {
                // The other direction still delivers the pod's last data, or the error.
                std::future::pending::<()>().await;
            }
        }
    };
    let down = async {
        let mut port_messages = CHANNELS;
        // A node may end the connection without a closing handshake.
        while let Some(Ok(message)) = from_pod.next().await {
            let Message::Binary(bytes) = message else { continue };
            let Some((&channel, data)) = bytes.split_first() else { continue };
            if port_messages > 0 {
                port_messages -= 1;
            } else if channel != DATA_CHANNEL {
                bail!("{}", String::from_utf8_lossy(data));
            } else if to_client.write_all(data).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        () = up => Ok(()),
        result = down => result,
    }
}
