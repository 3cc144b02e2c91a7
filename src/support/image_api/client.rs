//! Client side of an agent's image socket.

use std::path::Path;

use anyhow::{Context, Result, bail};
use runtime::PullProgress;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::{Request, Response};

/// Sends a request and returns the final response; `progress` receives the earlier ones. An error response is an
/// error.
pub async fn send(socket: &Path, request: &Request, progress: impl Fn(PullProgress)) -> Result<Response> {
    let stream = async { UnixStream::connect(grpc::SocketPath::new(socket)?.as_path()).await }
        .await
        .with_context(|| format!("connect to the agent at {} (is it running?)", socket.display()))?;
    let (reader, mut writer) = stream.into_split();
    let line = serde_json::to_string(request)? + "\n";
    writer.write_all(line.as_bytes()).await.context("send the request to the agent")?;
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await.context("read the agent's response")? {
        match serde_json::from_str(&line).context("parse the agent's response")? {
            Response::Progress(current) => progress(current),
            Response::Error(reason) => bail!("{reason}"),
            response => return Ok(response),
        }
    }
    bail!("the agent closed the connection without a response")
}
