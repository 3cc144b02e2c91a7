//! Immutable bytes that can be kept as a delta of similar ones, which are called their base.
//!
//! The versions of an object, and the pods of a workload, differ in a few hundred of their thousands of bytes. Reading a delta
//! only copies ranges, so it is much faster than decompression.
//!
//! Invariants
//! - Readers get exactly the original bytes, whichever base was chosen. Deltas never leave the memory of the process.
//! - A base is never a delta itself, and has at most twice the length of the bytes that refer to it.
//! - Encoding takes time in proportion to the length, whatever the content.
//!
//! A delta is the length of the result, followed by instructions. Each has the length of a literal, that literal, and the offset
//! and length of a range of the base. Numbers have 16 bits.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use triomphe::ThinArc;

/// Lengths of bases and of the bytes that refer to them. Shorter ones gain little, and readers of longer ones should share one copy.
const LENGTHS: RangeInclusive<usize> = 512..=u16::MAX as usize;
/// A delta has at most this fraction of the length.
const DELTA_DIVISOR: usize = 4;
/// Shortest range that is copied, and the distance between the indexed positions of a base.
const BLOCK: usize = 16;
const INDEX_BITS: u32 = 12;

/// Immutable bytes, whole or as a delta. It is a pointer of one word, and clones share their memory.
#[derive(Clone)]
pub struct CompactBytes(ThinArc<Option<CompactBytes>, u8>);

/// Bytes that are no delta, and can therefore be borrowed.
pub struct WholeBytes(CompactBytes);

impl AsRef<[u8]> for WholeBytes {
    fn as_ref(&self) -> &[u8] {
        self.0.stored()
    }
}

impl CompactBytes {
    /// Copies `bytes`.
    pub fn new(bytes: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice(None, bytes))
    }

    /// Returns the original bytes.
    pub fn read(&self) -> Cow<'_, [u8]> {
        match self.base() {
            None => Cow::Borrowed(self.stored()),
            Some(base) => Cow::Owned(decode(base.stored(), self.stored())),
        }
    }

    /// Returns the bytes without a copy; `None` for a delta.
    pub fn whole(&self) -> Option<WholeBytes> {
        self.base().is_none().then(|| WholeBytes(self.clone()))
    }

    /// Returns the same bytes as a delta of the first similar candidate, or of its base. Returns `None` if there is no such
    /// candidate, or if they are a delta already.
    pub fn as_delta(&self, candidates: impl IntoIterator<Item = CompactBytes>) -> Option<Self> {
        let bytes = self.stored();
        if self.base().is_some() || !LENGTHS.contains(&bytes.len()) {
            return None;
        }
        let mut last_tried = None;
        candidates.into_iter().find_map(|candidate| {
            let base = candidate.base().unwrap_or(&candidate);
            let address = base.stored().as_ptr();
            if last_tried.replace(address) == Some(address) {
                return None;
            }
            let delta = encode(base.stored(), bytes)?;
            debug_assert!(decode(base.stored(), &delta) == bytes, "a delta decodes to other bytes");
            Some(Self(ThinArc::from_header_and_slice(Some(base.clone()), &delta)))
        })
    }

    /// Returns whether dropping this frees all memory that it refers to.
    pub fn is_unique(&self) -> bool {
        ThinArc::strong_count(&self.0) == 1 && self.base().is_none_or(Self::is_unique)
    }

    fn base(&self) -> Option<&Self> {
        self.0.header.header.as_ref()
    }

    fn stored(&self) -> &[u8] {
        &self.0.slice
    }
}

/// Returns `None` if the base is unsuitable, or the delta would be too long.
fn encode(base: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
    if !LENGTHS.contains(&base.len()) || base.len() > 2 * bytes.len() {
        return None;
    }
    let mut index = [0_u16; 1 << INDEX_BITS];
    // The first of equal blocks stays, because the longest range can follow it.
    for (number, block) in base.as_chunks::<BLOCK>().0.iter().enumerate().rev() {
        index[slot(block)] = (number * BLOCK) as u16;
    }
    let limit = bytes.len() / DELTA_DIVISOR;
    let mut delta = Vec::with_capacity(limit);
    put_number(&mut delta, bytes.len());
    // The last range ended at `done` in the bytes, and at `base_done` in the base.
    let (mut at, mut done, mut base_done) = (0, 0, 0);
    while let Some(block) = block_at(bytes, at) {
        if delta.len() + (at - done) > limit {
            return None;
        }
        // Most changes keep the length, such as those of times and uids.
        let offsets = [base_done + (at - done), usize::from(index[slot(block)])];
        let Some(mut offset) = offsets.into_iter().find(|offset| block_at(base, *offset) == Some(block))
        else {
            at += 1;
            continue;
        };
        while at > done && offset > 0 && bytes[at - 1] == base[offset - 1] {
            (at, offset) = (at - 1, offset - 1);
        }
        let len = common_prefix(&bytes[at..], &base[offset..]);
        put_instruction(&mut delta, &bytes[done..at], offset, len);
        at += len;
        (done, base_done) = (at, offset + len);
    }
    put_instruction(&mut delta, &bytes[done..], 0, 0);
    (delta.len() <= limit).then_some(delta)
}

fn decode(base: &[u8], mut delta: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(take_number(&mut delta));
    while !delta.is_empty() {
        let literal = take_number(&mut delta);
        bytes.extend_from_slice(&delta[..literal]);
        delta = &delta[literal..];
        let offset = take_number(&mut delta);
        let len = take_number(&mut delta);
        bytes.extend_from_slice(&base[offset..offset + len]);
    }
    bytes
}

fn block_at(bytes: &[u8], at: usize) -> Option<&[u8; BLOCK]> {
    bytes.get(at..)?.first_chunk()
}

/// Returns the position of a block in the index, by multiplicative hashing.
fn slot(block: &[u8; BLOCK]) -> usize {
    let bits = u128::from_le_bytes(*block);
    let folded = (bits as u64) ^ ((bits >> 64) as u64).rotate_left(29);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_BITS)) as usize
}

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    let blocks = left.as_chunks::<BLOCK>().0.iter().zip(right.as_chunks::<BLOCK>().0);
    let len = BLOCK * blocks.take_while(|(a, b)| a == b).count();
    len + left[len..].iter().zip(&right[len..]).take_while(|(a, b)| a == b).count()
}

fn put_instruction(delta: &mut Vec<u8>, literal: &[u8], offset: usize, len: usize) {
    put_number(delta, literal.len());
    delta.extend_from_slice(literal);
    put_number(delta, offset);
    put_number(delta, len);
}

fn put_number(delta: &mut Vec<u8>, number: usize) {
    delta.extend_from_slice(&u16::try_from(number).expect("lengths are limited").to_le_bytes());
}

fn take_number(delta: &mut &[u8]) -> usize {
    let number = u16::from_le_bytes([delta[0], delta[1]]);
    *delta = &delta[2..];
    number.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random(state: &mut u64, below: usize) -> usize {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (*state >> 33) as usize % below
    }

    fn noise(state: &mut u64, len: usize, alphabet: usize) -> Vec<u8> {
        (0..len).map(|_| random(state, alphabet) as u8).collect()
    }

    #[test]
    fn edited_bytes_are_read_unchanged() {
        let state = &mut 1;
        for round in 0..600 {
            let alphabet = [1, 2, 256][round % 3];
            let len = 2000 + random(state, 4000);
            let mut bytes = noise(state, len, alphabet);
            let mut last = CompactBytes::new(&bytes);
            for place in [0, usize::MAX, random(state, len), random(state, len)] {
                let (removed, added) = (random(state, 40), random(state, 40));
                let at = place.min(bytes.len() - removed);
                bytes = [&bytes[..at], &noise(state, added, 256)[..], &bytes[at + removed..]].concat();
                last = CompactBytes::new(&bytes).as_delta([last]).expect("they are similar");
                assert_eq!(*last.read(), *bytes, "{round}");
                assert!(last.whole().is_none() && last.base().unwrap().whole().is_some());
            }
        }
    }

    #[test]
    fn only_similar_bytes_of_suitable_lengths_share_a_base() {
        let all = noise(&mut 1, 70_000, 256);
        for (base, own, is_shared) in [
            (0..512, 0..512, true),
            (0..512, 0..511, false),
            (0..65_535, 0..65_535, true),
            (0..65_535, 0..65_536, false),
            (0..65_536, 0..65_535, false),
            (0..2000, 1000..2000, true),
            (0..2001, 1000..2000, false),
            (0..1000, 300..1300, false),
            (0..0, 0..1000, false),
        ] {
            let (base, own) = (CompactBytes::new(&all[base]), &all[own]);
            let delta = CompactBytes::new(own).as_delta([CompactBytes::new(&all[69_000..]), base.clone()]);
            assert_eq!((delta.is_some(), base.is_unique()), (is_shared, !is_shared));
            drop(base);
            assert!(delta.is_none_or(|delta| delta.is_unique() && *delta.read() == *own));
        }
    }
}
