//! Logs and watches over a WebSocket, for clients that cannot read an endless HTTP response (browsers).
//!
//! Every piece of a log is one message. The subprotocols are those of Kubernetes' `wsstream`: `binary.k8s.io` (or
//! none) and `base64.binary.k8s.io`. Every event of a watch is a text message, whatever subprotocol is offered.

use std::time::Duration;

use api::Status;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use http::StatusCode;
use http::header::{
    CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

use super::body::ApiBody;
use crate::reply::Reply;
use crate::request::Request;

/// Timeout for the client's close frame after the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Content of the streamed body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Log,
    /// Watch events, one per line.
    Events,
}

/// Encoding of bytes as messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MessageEncoding {
    Binary,
    Base64,
    Lines,
}

/// Returns whether the client requests a WebSocket.
pub(crate) fn is_websocket_request(request: &Request) -> bool {
    request.wants_upgrade() && request.header(UPGRADE).eq_ignore_ascii_case("websocket")
}

/// Upgrades the client's connection to a WebSocket that carries the body of `reply`. An error stays an ordinary
/// response.
pub(crate) fn upgrade_to_websocket(
    request: &Request,
    content: Content,
    reply: Reply,
    stop: CancellationToken,
) -> Result<Reply, Status> {
    if reply.status() != StatusCode::OK {
        return Ok(reply);
    }
    let offered = request.header(SEC_WEBSOCKET_PROTOCOL);
    let (name, encoding) = select_protocol(content, offered).ok_or_else(|| {
        Status::bad_request(format!(
            "the WebSocket protocols [{offered}] are not supported: use binary.k8s.io or base64.binary.k8s.io"
        ))
    })?;
    let key = request.header(SEC_WEBSOCKET_KEY);
    if key.is_empty() {
        return Err(Status::bad_request("Sec-WebSocket-Key is missing"));
    }
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()))
        .map_err(|_| Status::internal("cannot create the Sec-WebSocket-Accept header"))?;
    let connection = request
        .upgrade()
        .ok_or_else(|| Status::bad_request("this connection cannot be upgraded: HTTP/1.1 is required"))?;
    let mut switched = Reply::new(ApiBody::empty());
    *switched.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = switched.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    if !name.is_empty() {
        let name = HeaderValue::from_str(name)
            .map_err(|_| Status::bad_request("Sec-WebSocket-Protocol is not a valid header value"))?;
        headers.insert(SEC_WEBSOCKET_PROTOCOL, name);
    }
    let permit = request.permit.lock().take();
    tokio::spawn(async move {
        let _permit = permit;
        let io = match connection.await {
            Ok(io) => TokioIo::new(io),
            Err(error) => return tracing::debug!(%error, "upgrade to WebSocket failed"),
        };
        let socket = WebSocketStream::from_raw_socket(io, Role::Server, None).await;
        tokio::select! {
            () = send_body(socket, reply.into_body(), encoding) => {}
            () = stop.cancelled() => {}
        }
    });
    Ok(switched)
}

/// Selects the first supported subprotocol; without an offer, plain bytes. Events accept any subprotocol.
fn select_protocol(content: Content, offered: &str) -> Option<(&str, MessageEncoding)> {
    if content == Content::Events {
        return Some((offered.split(',').next().unwrap_or_default().trim(), MessageEncoding::Lines));
    }
    if offered.trim().is_empty() {
        return Some(("", MessageEncoding::Binary));
    }
    offered.split(',').find_map(|name| match name.trim() {
        "binary.k8s.io" => Some(("binary.k8s.io", MessageEncoding::Binary)),
        "base64.binary.k8s.io" => Some(("base64.binary.k8s.io", MessageEncoding::Base64)),
        _ => None,
    })
}

/// Splits a body into messages.
struct Messages {
    encoding: MessageEncoding,
    /// Incomplete last line.
    rest: BytesMut,
}

impl Messages {
    fn encode(&mut self, piece: Bytes) -> Vec<Message> {
        match self.encoding {
            MessageEncoding::Binary => vec![Message::Binary(piece)],
            MessageEncoding::Base64 => vec![Message::Text(STANDARD.encode(piece).into())],
            MessageEncoding::Lines => {
                self.rest.extend_from_slice(&piece);
                let mut lines = Vec::new();
                while let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                    let line = self.rest.split_to(end + 1);
                    lines.push(Message::Text(String::from_utf8_lossy(&line[..end]).into_owned().into()));
                }
                lines
            }
        }
    }
}

/// Sends messages until the body ends or the client disconnects. Messages of the client are ignored.
async fn send_body(socket: WebSocketStream<TokioIo<Upgraded>>, body: ApiBody, encoding: MessageEncoding) {
    let (mut to_client, mut from_client) = socket.split();
    let mut messages = Messages { encoding, rest: BytesMut::new() };
    let sending = async {
        // A log starts with an empty message, which shows that the stream is open before its first bytes arrive.
        for message in messages.encode(Bytes::new()) {
            to_client.send(message).await?;
        }
        let mut pieces = body.into_data_stream();
        while let Some(piece) = pieces.next().await {
            match piece {
                Ok(piece) => {
                    for message in messages.encode(piece) {
                        to_client.send(message).await?;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot read the body for a WebSocket");
                    break;
                }
            }
        }
        to_client.send(Message::Close(None)).await?;
        Ok::<(), Error>(())
    };
    let mut client_closed = std::pin::pin!(async { while let Some(Ok(_)) = from_client.next().await {} });
    let sent = tokio::select! {
        sent = sending => sent,
        () = &mut client_closed => return,
    };
    match sent {
        Ok(()) => {
            if tokio::time::timeout(CLOSE_TIMEOUT, client_closed).await.is_err() {
                tracing::debug!("a WebSocket client closed the connection without a close frame");
            }
        }
        Err(error) => tracing::debug!(%error, "cannot write to a WebSocket"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_supported_protocol_is_selected() {
        let cases = [
            ("", Some(("", MessageEncoding::Binary))),
            ("binary.k8s.io", Some(("binary.k8s.io", MessageEncoding::Binary))),
            (
                "x, base64.binary.k8s.io, binary.k8s.io",
                Some(("base64.binary.k8s.io", MessageEncoding::Base64)),
            ),
            ("v4.channel.k8s.io", None),
        ];
        for (offered, expected) in cases {
            assert_eq!(select_protocol(Content::Log, offered), expected, "{offered}");
        }
        assert_eq!(select_protocol(Content::Events, "a, b"), Some(("a", MessageEncoding::Lines)));
    }

    #[test]
    fn each_line_becomes_a_message() {
        let mut messages = Messages { encoding: MessageEncoding::Lines, rest: BytesMut::new() };
        let texts = ["", "{1}\n{2", "}", "\n{3}\n"].map(|piece| {
            let texts =
                messages.encode(Bytes::from(piece)).into_iter().map(|m| m.into_text().unwrap().to_string());
            texts.collect::<Vec<_>>()
        });
        assert_eq!(texts.concat(), ["{1}", "{2}", "{3}"]);
    }
}
