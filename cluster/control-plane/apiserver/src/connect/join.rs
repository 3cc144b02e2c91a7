//! Upgraded connections that the server passes on.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

use crate::request::Request;

/// Joins the connections of a client and a backend when both are upgraded. Keeps `open` until they end.
pub(crate) fn spawn(
    client: OnUpgrade,
    backend: OnUpgrade,
    open: impl Send + 'static,
    request: &Request,
    stop: CancellationToken,
) {
    let peer = request.peer.clone();
    tokio::spawn(async move {
        let _open = open;
        let both = async {
            match tokio::try_join!(client, backend) {
                Ok((client, backend)) => tunnel::join(TokioIo::new(client), TokioIo::new(backend)).await,
                Err(error) => tracing::debug!(%error, "upgrade"),
            }
        };
        tokio::select! {
            () = both => {}
            () = stop.cancelled() => {}
            () = peer.distrusted() => {}
        }
    });
}
