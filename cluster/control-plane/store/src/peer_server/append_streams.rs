//! Open streams of append requests on one connection.
//!
//! A leader sends its log and its heartbeats on the same connection, each heartbeat as a stream of its own. openraft keeps the
//! order of requests only within one stream. So heartbeats must not end the stream of the log: its later requests could
//! overtake earlier ones, and the leader would see a conflict for an entry that has been acknowledged.

/// Streams with their ids. Replacing one closes it.
pub(super) struct AppendStreams<S> {
    /// The last stream that has carried entries.
    log: Option<(u64, S)>,
    /// The last other stream. No later request depends on its requests.
    other: Option<(u64, S)>,
}

impl<S> AppendStreams<S> {
    pub fn new() -> Self {
        Self { log: None, other: None }
    }

    /// Returns the stream for a request, which `start` creates if it is not open.
    pub fn get(&mut self, id: u64, has_entries: bool, start: impl FnOnce() -> S) -> &S {
        let has_id = |stream: &mut (u64, S)| stream.0 == id;
        let (slot, stream) = match self.log.take_if(has_id) {
            Some(stream) => (&mut self.log, stream),
            None => {
                let stream = self.other.take_if(has_id).unwrap_or_else(|| (id, start()));
                (if has_entries { &mut self.log } else { &mut self.other }, stream)
            }
        };
        &slot.insert(stream).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_do_not_end_the_stream_of_the_log() {
        let mut streams = AppendStreams::new();
        // Id, whether the request has entries, and the position of the request that has started its stream.
        let requests = [
            (1, false, 0),
            (1, true, 0),
            (2, false, 2),
            (3, false, 3),
            (1, false, 0),
            (1, true, 0),
            (4, true, 6),
            (5, false, 7),
            (4, true, 6),
        ];
        for (position, (id, has_entries, expected)) in requests.into_iter().enumerate() {
            assert_eq!(*streams.get(id, has_entries, || position), expected, "request {position}");
        }
    }
}
