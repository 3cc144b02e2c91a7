//! KMS v2 plugin on a Unix socket. It shares no code with the tested client.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::net::UnixListener;

/// Behaviour and state of the plugin.
pub struct Behaviour {
    pub key_id: String,
    pub healthz: String,
    /// `method` of each call.
    pub calls: Vec<String>,
}

pub struct Kms {
    pub behaviour: Arc<Mutex<Behaviour>>,
    accepting: tokio::task::JoinHandle<()>,
}

impl Kms {
    pub fn start(socket: &Path, key_id: &str) -> Kms {
        let behaviour = Arc::new(Mutex::new(Behaviour {
            key_id: key_id.into(),
            healthz: "ok".into(),
            calls: Vec::new(),
        }));
        // Removes the socket of a stopped plugin.
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket).unwrap();
        let accepting = tokio::spawn(accept(listener, behaviour.clone()));
        Kms { behaviour, accepting }
    }

    pub fn stop(self, socket: &Path) {
        self.accepting.abort();
        std::fs::remove_file(socket).unwrap();
    }
}

async fn accept(listener: UnixListener, behaviour: Arc<Mutex<Behaviour>>) {
    // Aborted with this task, as connections end with a process.
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let behaviour = behaviour.clone();
        connections.spawn(async move {
            let service = service_fn(|request| answer(behaviour.clone(), request));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            // Returns an error when the client disconnects.
            let _ = server.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

type ResponseBody = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

async fn answer(
    behaviour: Arc<Mutex<Behaviour>>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, std::convert::Infallible> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    assert!(request.uri().path().starts_with("/v2.KeyManagementService/"));
    assert_eq!(request.headers()["content-type"], "application/grpc");
    assert_eq!(request.headers()["te"], "trailers");
    let body = request.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize, body.len() - 5);
    let request_message = &body[5..];
    let mut behaviour = behaviour.lock();
    behaviour.calls.push(method.clone());
    let result = match method.as_str() {
        "Status" => Ok([
            field(1, b"v2"),
            field(2, behaviour.healthz.as_bytes()),
            field(3, behaviour.key_id.as_bytes()),
        ]
        .concat()),
        "Encrypt" => {
            let note = [field(1, b"note.kms.example"), field(2, b"seen")].concat();
            let sealed = xor_with_key(&find(request_message, 1), &behaviour.key_id);
            Ok([field(1, &sealed), field(2, behaviour.key_id.as_bytes()), field(3, &note)].concat())
        }
        "Decrypt" if find(&find(request_message, 4), 2) == b"seen" => {
            let key_id = String::from_utf8(find(request_message, 3)).unwrap();
            Ok(field(1, &xor_with_key(&find(request_message, 1), &key_id)))
        }
        _ => Err("the annotation is missing"),
    };
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", if result.is_ok() { "0" } else { "3" }.parse().unwrap());
    if let Err(message) = result {
        trailers.insert("grpc-message", message.parse().unwrap());
    }
    let message = result.unwrap_or_default();
    let prefix = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
    let body = Full::new(Bytes::from([prefix, message].concat()));
    let body = body.with_trailers(async { Some(Ok(trailers)) }).boxed();
    Ok(Response::builder().header("content-type", "application/grpc").body(body).unwrap())
}

/// Simulates encryption: the result differs for each key.
fn xor_with_key(bytes: &[u8], key_id: &str) -> Vec<u8> {
    let mask = key_id.bytes().fold(0x5a_u8, |sum, b| sum.wrapping_mul(31).wrapping_add(b));
    bytes.iter().map(|b| b ^ mask).collect()
}

/// Encodes a protobuf field with less than 128 bytes.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    assert!(value.len() < 128);
    [&[number << 3 | 2, value.len() as u8], value].concat()
}

/// Returns the first protobuf field with this number, if all fields have less than 128 bytes.
fn find(mut message: &[u8], number: u8) -> Vec<u8> {
    while let [tag, length, rest @ ..] = message {
        let (value, after) = rest.split_at(*length as usize);
        if *tag == number << 3 | 2 {
            return value.to_vec();
        }
        message = after;
    }
    Vec::new()
}
