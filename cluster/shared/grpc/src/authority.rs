//! Replaces the `:authority` of HTTP/2 requests. Go clients that dial a Unix socket by its path send this path, which hyper
//! refuses because it is not a host name.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

// RFC 9113, sections 3.4, 4.2 and 6.2.
const PREFACE_BYTES: usize = 24;
const MAX_FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Copies the frames of a client until its connection ends. The headers of a request must fit into one frame.
pub(crate) async fn rewrite(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    let mut decoder = loona_hpack::Decoder::new();
    let mut encoder = loona_hpack::Encoder::new();
    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        client.read_exact(&mut payload).await?;
        if head[3] == HEADERS {
            let headers = header_block(head[4], &payload).and_then(|block| decoder.decode(block).ok());
            let headers = headers.ok_or(io::ErrorKind::InvalidData)?;
            payload = encoder.encode(headers.iter().map(|(name, value)| match name.as_slice() {
                b":authority" => (name.as_slice(), b"localhost".as_slice()),
                name => (name, value.as_slice()),
            }));
            head[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
            head[4] &= END_STREAM | END_HEADERS;
        }
        server.write_all(&head).await?;
        server.write_all(&payload).await?;
    }
}

/// Returns the encoded headers of a frame, without padding and priority.
fn header_block(flags: u8, payload: &[u8]) -> Option<&[u8]> {
    let (padding, rest) = if flags & PADDED == 0 { (&0, payload) } else { payload.split_first()? };
    let start = if flags & PRIORITY == 0 { 0 } else { 5 };
    rest.get(start..rest.len().checked_sub(usize::from(*padding))?).filter(|_| flags & END_HEADERS != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_path_of_a_socket_becomes_a_host_name() {
        let request = |authority: &[u8]| {
            let block =
                loona_hpack::Encoder::new().encode([(&b":authority"[..], authority), (b"te", b"trailers")]);
            let head = [0, 0, block.len() as u8, HEADERS, END_HEADERS, 0, 0, 0, 1];
            let data = [0, 0, 1, 0, END_STREAM, 0, 0, 0, 1, 7];
            [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &head, &block, &data].concat()
        };
        let mut rewritten = Vec::new();
        let end = rewrite(request(b"%2Fvar%2Fkubelet.sock").as_slice(), &mut rewritten).await.unwrap_err();
        assert_eq!((end.kind(), rewritten), (io::ErrorKind::UnexpectedEof, request(b"localhost")));
    }
}
