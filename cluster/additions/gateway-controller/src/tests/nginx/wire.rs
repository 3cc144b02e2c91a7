//! Clients and a backend that send given bytes, and report the bytes that they receive. Each character stands for a byte.

use gateway::{certificates::KeyPair, config::Termination, proxy::socket::Stream, tls};
use parking_lot::Mutex;
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

pub type Connection = BufReader<Stream>;

/// The request that follows each case on its connection, and its response.
pub const PROBE: &str = "/probe";
const PROBE_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nprobe";

pub fn bytes(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(c).unwrap()).collect()
}

fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    pub line: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Message {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub fn status(&self) -> &str {
        self.line.get(..3).unwrap_or_default()
    }
}

pub async fn write(connection: &mut Connection, text: &str) {
    _ = (connection.write_all(&bytes(text)).await, connection.flush().await);
}

/// The proxies must end each line with CRLF.
async fn line(connection: &mut Connection) -> Option<String> {
    let mut line = Vec::new();
    connection.read_until(b'\n', &mut line).await.ok()?;
    line.strip_suffix(b"\r\n").map(text)
}

async fn exactly(connection: &mut Connection, length: usize) -> Option<String> {
    let mut data = vec![0; length];
    connection.read_exact(&mut data).await.ok().map(|_| text(&data))
}

async fn head(connection: &mut Connection) -> Option<Message> {
    let mut message = Message { line: line(connection).await?, ..Message::default() };
    while let Some((name, value)) = line(connection).await?.split_once(':') {
        message.headers.push((name.into(), value.trim_matches([' ', '\t']).into()));
    }
    Some(message)
}

/// Returns `None` if the body is incomplete.
async fn body(connection: &mut Connection, head: &Message, is_response: bool) -> Option<String> {
    if head.header("transfer-encoding").is_some() {
        assert_eq!(head.header("content-length"), None, "two framings");
        let mut body = String::new();
        while let size @ 1.. = usize::from_str_radix(&line(connection).await?, 16).unwrap() {
            body += &exactly(connection, size).await?;
            assert_eq!(line(connection).await?, "");
        }
        while !line(connection).await?.is_empty() {}
        return Some(body);
    }
    if let Some(length) = head.header("content-length") {
        return exactly(connection, length.parse().unwrap()).await;
    }
    let mut body = Vec::new();
    if is_response {
        _ = connection.read_to_end(&mut body).await;
    }
    Some(text(&body))
}

/// Sends a request. The body waits for `100 Continue` if the head asks for that. `None`: no complete response.
pub async fn http1(connection: &mut Connection, (request, content): (&str, &str)) -> Option<Message> {
    let waits = request.contains("100-continue") && request.contains("HTTP/1.1") && !content.is_empty();
    write(connection, &if waits { request.to_owned() } else { format!("{request}{content}") }).await;
    let mut response = head(connection).await?;
    if response.line.contains(" 100 ") {
        write(connection, if waits { content } else { "" }).await;
        response = head(connection).await?;
    }
    response.line = response.line.strip_prefix("HTTP/1.1 ").expect("a status line").trim_end().to_owned();
    response.body = match response.status() {
        "101" => {
            write(connection, "ping\r\n").await;
            line(connection).await? + &line(connection).await?
        }
        "204" | "304" => String::new(),
        _ if request.trim_start().starts_with("HEAD") => String::new(),
        _ => body(connection, &response, true).await?,
    };
    Some(response)
}

/// Sends one request with HTTP/2. The body must fit into the first window.
pub async fn http2(
    connection: &mut Connection,
    headers: &[(String, String)],
    content: &str,
) -> Option<Message> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let headers = Vec::from_iter(headers.iter().map(|(name, value)| (bytes(name), bytes(value))));
    let block =
        loona_hpack::Encoder::new().encode(headers.iter().map(|(name, value)| (&name[..], &value[..])));
    let mut output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    // Large windows for the stream and the connection.
    output.extend([frame(4, 0, 0, &[0, 4, 1, 0, 0, 0]), frame(8, 0, 0, &[1, 0, 0, 0])].concat());
    output.extend(frame(1, 4 | u8::from(content.is_empty()), 1, &block));
    output.extend(bytes(content).chunks(9000).flat_map(|part| frame(0, 0, 1, part)));
    output.extend(if content.is_empty() { Vec::new() } else { frame(0, 1, 1, &[]) });
    write(connection, &text(&output)).await;
    let mut response = Message::default();
    loop {
        let head = bytes(&exactly(connection, 9).await?);
        let payload =
            exactly(connection, u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize).await?;
        match head[3] {
            0 => response.body += &payload,
            1 if response.line.is_empty() => {
                let mut fields = loona_hpack::Decoder::new().decode(&bytes(&payload)).unwrap().into_iter();
                response.line = text(&fields.next().unwrap().1);
                response.headers = fields.map(|(name, value)| (text(&name), text(&value))).collect();
            }
            3 | 7 => return None,
            _ => {}
        }
        if head[3] <= 1 && head[4] & 1 != 0 {
            return Some(response);
        }
    }
}

/// The end of the backend's connection after its response.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Ending {
    #[default]
    Stays,
    Closes,
    /// Without `close_notify` of TLS.
    Drops,
    /// It responds before it reads the body, and closes.
    Early,
}

#[derive(Default)]
pub struct Script {
    pub response: String,
    pub ending: Ending,
    /// The complete requests, except for probes.
    pub received: Vec<Message>,
}

/// Returns the address of a backend. After a 101, it greets and then echoes a line.
pub async fn backend(script: Arc<Mutex<Script>>, certificate: Option<KeyPair>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let termination = |pair| Termination { certificates: vec![pair], clients: None, is_http: false };
    let acceptor =
        certificate.map(|pair| tokio_rustls::TlsAcceptor::from(tls::server(&termination(pair)).unwrap()));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (script, acceptor) = (script.clone(), acceptor.clone());
            stream.set_nodelay(true).unwrap();
            tokio::spawn(async move {
                let stream: Stream = match acceptor {
                    Some(acceptor) => Box::new(acceptor.accept(stream).await.ok()?),
                    None => Box::new(stream),
                };
                serve(BufReader::new(stream), &script).await
            });
        }
    });
    address
}

async fn serve(mut connection: Connection, script: &Mutex<Script>) -> Option<()> {
    loop {
        let mut request = head(&mut connection).await?;
        if request.line.starts_with(&format!("GET {PROBE} ")) {
            write(&mut connection, PROBE_RESPONSE).await;
            continue;
        }
        let (response, ending) =
            Some(script.lock()).map(|script| (script.response.clone(), script.ending))?;
        if ending != Ending::Early {
            request.body = body(&mut connection, &request, false).await?;
        }
        script.lock().received.push(request);
        write(&mut connection, &response).await;
        if response.starts_with("HTTP/1.1 101") {
            let echo = line(&mut connection).await? + "\r\n";
            write(&mut connection, &echo).await;
        }
        match ending {
            Ending::Stays => continue,
            Ending::Drops => return None,
            Ending::Closes | Ending::Early => connection.shutdown().await.ok()?,
        }
        return tokio::io::copy(&mut connection, &mut tokio::io::sink()).await.ok().map(drop);
    }
}
