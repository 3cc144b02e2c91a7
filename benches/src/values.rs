//! Generated values.

use bytes::Bytes;

/// Default size of a value in bytes.
pub const VALUE_BYTES: usize = 1024;

/// Generates text that hardly compresses. Deterministic for a seed.
pub fn random(seed: u64, len: usize) -> Bytes {
    const LETTERS: &[u8; 64] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut out = Vec::with_capacity(len + 10);
    while out.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        out.extend((0..10).map(|at| LETTERS[(state >> (at * 6)) as usize & 63]));
    }
    out.truncate(len);
    Bytes::from(out)
}
