//! Estimates the work of a request. Pure. A plain request takes one seat, a list one per [`BYTES_PER_SEAT`] that it
//! reads, and a write keeps seats a little longer for its watchers.

use std::time::Duration;

/// Kubernetes' bytesPerSeat. Lists are generated at about 0.8 GB/s, so one seat stands for 0.13 ms.
pub(super) const BYTES_PER_SEAT: usize = 100_000;
/// Kubernetes' limit for lists that are streamed from memory, as all lists are here: their memory use does not grow
/// with their length.
pub(super) const MAX_LIST_BYTES: usize = 1_000_000;
/// Kubernetes' MaximumMutatingSeatsLimit.
const MAX_WRITE_SEATS: u32 = 10;
/// Kubernetes' watchesPerSeat. A write with fewer watchers is an ordinary one.
const WATCHES_PER_SEAT: usize = 10;
/// Time for which one seat serves [`WATCHES_PER_SEAT`] watchers after a write. Kubernetes assumes 5 ms; here an event
/// costs microseconds per watcher (`docs/reference/performance.md`).
const EVENT_DELIVERY_TIME: Duration = Duration::from_micros(200);

/// A list takes at most this part (a fifth) of its level. Kubernetes allows 15 % of the nominal seats; here it is a
/// part of the current ones. Wider lists would leave more seats empty while they wait for enough free ones.
const MAX_SEATS_DIVISOR: usize = 5;

/// Seats that a request takes from its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WorkEstimate {
    /// Seats while it executes.
    pub initial_seats: u32,
    /// Seats after its response.
    pub final_seats: u32,
    /// Time for which they are kept after the response.
    pub linger: Duration,
    /// Keeps a core busy for long. Running more of these than there are cores does not finish them sooner, and delays
    /// all other requests.
    pub heavy: bool,
}

impl WorkEstimate {
    pub(crate) const ONE: WorkEstimate =
        WorkEstimate { initial_seats: 1, final_seats: 0, linger: Duration::ZERO, heavy: false };

    /// Seats held from its start to the end of its lingering.
    pub(crate) fn seats(self) -> u32 {
        self.initial_seats.max(self.final_seats)
    }
}

/// Work of a list or the start of a watch; `bytes` is the size of the objects read.
pub(super) fn list(bytes: usize, max_seats: u32) -> WorkEstimate {
    let seats = bytes.min(MAX_LIST_BYTES).div_ceil(BYTES_PER_SEAT);
    let seats = u32::try_from(seats).unwrap_or(u32::MAX);
    WorkEstimate { initial_seats: seats.min(max_seats).max(1), heavy: seats > 1, ..WorkEstimate::ONE }
}

/// Work of a write that `watchers` watches see. If it needs more than `max_seats` seats, it lingers longer instead.
pub(super) fn write(watchers: usize, max_seats: u32) -> WorkEstimate {
    if watchers < WATCHES_PER_SEAT {
        return WorkEstimate::ONE;
    }
    let wanted = u32::try_from(watchers.div_ceil(WATCHES_PER_SEAT)).unwrap_or(u32::MAX);
    let final_seats = wanted.min(max_seats).clamp(1, MAX_WRITE_SEATS);
    WorkEstimate {
        initial_seats: 1,
        final_seats,
        linger: EVENT_DELIVERY_TIME * wanted / final_seats,
        heavy: false,
    }
}

/// Seats of a level per heavy request. A level that has borrowed the maximum has [`super::SEATS_PER_CORE`] /
/// [`super::share::MAX_BORROWING_DIVISOR`] seats per core: then one heavy request may run per two cores. The other
/// cores are free for other requests.
const SEATS_PER_HEAVY_REQUEST: usize = 16;

/// Returns the limit of concurrent heavy requests in a level with this many seats. The seats of lists are no such
/// limit: they leave too few for other requests, or stand empty until there are enough.
pub(super) fn max_heavy_requests(limit: usize) -> usize {
    (limit / SEATS_PER_HEAVY_REQUEST).max(1)
}

/// Returns the maximum seats per request in a level: one list must not block a small level.
pub(super) fn max_seats_per_request(limit: usize) -> u32 {
    u32::try_from(limit / MAX_SEATS_DIVISOR).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_takes_one_seat_per_hundred_kilobytes() {
        let table =
            [(0, 10, 1), (1, 10, 1), (100_000, 10, 1), (100_001, 10, 2), (450_000, 3, 3), (1 << 30, 100, 10)];
        for (bytes, max_seats, seats) in table {
            let heavy = bytes > BYTES_PER_SEAT;
            assert_eq!(
                list(bytes, max_seats),
                WorkEstimate { initial_seats: seats, heavy, ..WorkEstimate::ONE },
                "{bytes} {max_seats}"
            );
        }
    }

    #[test]
    fn write_keeps_seats_for_its_watchers() {
        assert_eq!(write(9, 10), WorkEstimate::ONE);
        assert_eq!(
            write(10, 10),
            WorkEstimate { final_seats: 1, linger: EVENT_DELIVERY_TIME, ..WorkEstimate::ONE }
        );
        assert_eq!(
            write(95, 10),
            WorkEstimate { final_seats: 10, linger: EVENT_DELIVERY_TIME, ..WorkEstimate::ONE }
        );
        // Narrower and longer: the same work.
        assert_eq!(
            write(95, 2),
            WorkEstimate { final_seats: 2, linger: EVENT_DELIVERY_TIME * 5, ..WorkEstimate::ONE }
        );
        assert_eq!(
            write(1000, 100),
            WorkEstimate { final_seats: 10, linger: EVENT_DELIVERY_TIME * 10, ..WorkEstimate::ONE }
        );
    }

    #[test]
    fn one_request_takes_at_most_a_fifth_of_the_seats() {
        for (limit, max_seats) in [(0, 1), (5, 1), (10, 2), (16, 3), (245, 49)] {
            assert_eq!(max_seats_per_request(limit), max_seats);
        }
    }
}
