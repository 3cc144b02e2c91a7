//! `/metrics/state`: metrics about all objects, computed from the store while they are sent.

use std::io::{self, Write};

use api::Status;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{StreamExt, stream};
use http::StatusCode;
use http::header::ACCEPT_ENCODING;
use observe::state::KINDS;
use registry::served::ServedCell;
use registry::storage::{Store, View};

use crate::reply::{self, ApiBody, Reply};
use crate::request::Request;

/// Size of the text that is computed at once, in bytes.
const PIECE_BYTES: usize = 256 << 10;

/// Position in the objects of a view.
struct Cursor {
    view: View,
    /// Key prefix for each of [`KINDS`].
    prefixes: Vec<String>,
    kind: usize,
    last_key: Option<String>,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

pub(crate) async fn object_metrics(
    store: &Store,
    served: &ServedCell,
    request: &Request,
) -> Result<Reply, Status> {
    let view = store.fresh_view().await?;
    let served = served.get();
    let prefixes =
        KINDS.iter().map(|kind| Some(served.resource_set.preferred(kind.group, kind.resource)?.key_prefix()));
    let prefixes = prefixes
        .collect::<Option<_>>()
        .ok_or_else(|| Status::internal("a built-in resource is not served"))?;
    let mut reply = reply::bytes(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", "");
    let gzip = reply::accepts_gzip(request.header(ACCEPT_ENCODING)).then(|| {
        reply::mark_compressed(&mut reply);
        GzEncoder::new(Vec::new(), Compression::fast())
    });
    let pieces =
        stream::try_unfold(Cursor { view, prefixes, kind: 0, last_key: None, gzip }, async |mut cursor| {
            let next = move || cursor.next_piece().map(|piece| piece.map(|piece| (piece, cursor)));
            tokio::task::spawn_blocking(next).await?
        });
    *reply.body_mut() = ApiBody::stream(pieces.map(|piece: io::Result<Bytes>| Ok(piece?)));
    Ok(reply)
}

impl Cursor {
    /// Returns `None` after the last piece.
    fn next_piece(&mut self) -> io::Result<Option<Bytes>> {
        let Some(kind) = KINDS.get(self.kind) else {
            return self.gzip.take().map(|gzip| gzip.finish().map(Bytes::from)).transpose();
        };
        let mut text = String::new();
        let after = self.last_key.take();
        if after.is_none() {
            kind.write_headers(&mut text);
        }
        for object in self.view.range(&self.prefixes[self.kind], after.as_deref()) {
            kind.write_samples(&object.parse().map_err(io::Error::other)?, &mut text);
            if text.len() >= PIECE_BYTES {
                self.last_key = Some(object.key.to_string());
                break;
            }
        }
        self.kind += usize::from(self.last_key.is_none());
        let Some(gzip) = &mut self.gzip else { return Ok(Some(text.into())) };
        gzip.write_all(text.as_bytes())?;
        Ok(Some(std::mem::take(gzip.get_mut()).into()))
    }
}
