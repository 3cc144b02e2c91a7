//! Watches that resume together, as one stream. After the loss of a server, a stream for each watch of thousands of nodes costs more
//! than the events do.
//!
//! The request is a POST of [`BatchedWatch`]es in JSON. The server handles each as a request of its own. The response consists of
//! frames: a length of four bytes, the position of a watch in two bytes, and a piece of its response. The first piece is the
//! status code in two bytes, and an empty one is the end. If the request is refused, the watches are sent alone.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

pub const PATH: &str = "/trireme/v1/watches";
pub const MEDIA_TYPE: &str = "application/vnd.trireme.watches";
/// Maximum number of watches in one request.
pub const MAX_WATCHES: usize = 128;

/// The request of one watch.
#[derive(Serialize, Deserialize)]
pub struct BatchedWatch {
    /// Path and query.
    pub path: String,
    pub headers: Vec<(String, String)>,
}

/// Appends a piece of the response of the watch at `position`.
pub fn put_frame(frames: &mut BytesMut, position: u16, piece: &[u8]) {
    frames.put_u32((size_of::<u16>() + piece.len()) as u32);
    frames.put_u16(position);
    frames.put_slice(piece);
}

/// Returns whether a watch resumes first, outside a batch, because the start or the termination of pods depends on it.
pub fn is_urgent(resource: &str, wants_early_bookmark: bool) -> bool {
    matches!(resource, "pods" | "endpointslices") || wants_early_bookmark
}
