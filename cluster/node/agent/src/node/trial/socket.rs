//! The socket through which `trireme check` has the agent try its pod network. Each connection gets the results as JSON.

use std::io;
use std::path::Path;
use std::time::Duration;

use network::PodNetwork;
use rules::trials::{Trial, skip_network};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

const SOCKET: &str = "network/try.sock";
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);

/// Returns only if it cannot listen.
pub async fn serve(data_dir: &Path, network: &dyn PodNetwork) {
    match grpc::listen(&data_dir.join(SOCKET)) {
        Ok(listener) => loop {
            if let Err(error) = respond(&listener, network).await {
                tracing::debug!(%error, "results of trials not sent");
                tokio::time::sleep(RETRY).await;
            }
        },
        Err(error) => tracing::warn!(%error, "cannot listen: `trireme check` will not try the pod network"),
    }
}

async fn respond(listener: &UnixListener, network: &dyn PodNetwork) -> io::Result<()> {
    let (mut stream, _) = listener.accept().await?;
    let trials = match network.ready() {
        Ok(()) => network.probe().await,
        Err(reason) => skip_network(&reason),
    };
    stream.write_all(&serde_json::to_vec(&trials)?).await
}

/// Has the agent with this data directory try its pod network.
pub async fn try_network(data_dir: &Path) -> io::Result<Vec<Trial>> {
    let mut stream = UnixStream::connect(grpc::SocketPath::new(&data_dir.join(SOCKET))?.as_path()).await?;
    let mut response = Vec::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await??;
    Ok(serde_json::from_slice(&response)?)
}
