//! Shuffle sharding: a flow's hash selects its hand of queues. Two flows rarely have the same hand, so a flow that
//! fills all its queues leaves most others at least one empty queue (Kubernetes' apiserver/pkg/util/shufflesharding).

/// Largest hand that a 60-bit hash can deal evenly from any deck (15 cards of 16).
pub(super) const MAX_HAND_SIZE: usize = 15;

/// Deals distinct cards of `0..deck`, always the same for the same hash. `hand` is limited to `deck` and to
/// [`MAX_HAND_SIZE`].
pub(super) fn deal(mut hash: u64, deck: u32, hand: u32) -> impl Iterator<Item = u32> {
    let count = (hand.min(deck) as usize).min(MAX_HAND_SIZE);
    let mut cards = [0_u32; MAX_HAND_SIZE];
    for (i, card) in cards.iter_mut().enumerate().take(count) {
        let left = u64::from(deck) - i as u64;
        // Less than `left`, which is a u32.
        *card = (hash % left) as u32;
        hash /= left;
    }
    // Each remainder is an index into the remaining cards: skip those dealt before.
    let mut dealt = cards;
    for i in 0..count {
        let mut card = cards[i];
        for before in cards[..i].iter().rev() {
            if card >= *before {
                card += 1;
            }
        }
        dealt[i] = card;
    }
    dealt.into_iter().take(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_has_distinct_cards_of_the_deck() {
        for (deck, hand) in [(1, 1), (2, 2), (16, 15), (64, 6), (128, 6), (1 << 26, 2)] {
            for hash in (0..2000_u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
                let mut cards: Vec<u32> = deal(hash, deck, hand).collect();
                assert_eq!(cards.len(), hand as usize);
                assert!(cards.iter().all(|c| *c < deck), "{cards:?} of {deck}");
                cards.sort_unstable();
                cards.dedup();
                assert_eq!(cards.len(), hand as usize, "{hash} {deck} {hand}");
            }
        }
    }

    #[test]
    fn hands_are_uniformly_distributed() {
        let mut counts = std::collections::BTreeMap::new();
        for hash in 0..6 * 5 * 4 * 10_u64 {
            *counts.entry(deal(hash, 6, 3).collect::<Vec<_>>()).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 6 * 5 * 4);
        assert!(counts.values().all(|count| *count == 10), "{counts:?}");
    }

    #[test]
    fn different_hashes_rarely_get_equal_hands() {
        let hand = |hash: u64| {
            let mut cards: Vec<u32> = deal(hash.wrapping_mul(0x9E37_79B9_7F4A_7C15), 128, 6).collect();
            cards.sort_unstable();
            cards
        };
        let first = hand(1);
        let equal = (2..10_000).filter(|n| hand(*n) == first).count();
        assert_eq!(equal, 0);
    }
}
