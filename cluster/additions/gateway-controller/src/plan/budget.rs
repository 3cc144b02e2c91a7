//! Shares a routing table between namespaces, and limits the work for one object.

use gateway::pattern::{self, Matcher};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, HashMap, VecDeque},
    ops::Deref,
};

/// Limits of a table, and of one Ingress or route in it, in estimated bytes of JSON.
const TABLE_BYTES: usize = 64 << 20;
pub const OBJECT_BYTES: usize = 16 << 20;
/// Limit of the compiled regular expressions of one object, and the least that one of them counts.
const PATTERNS_BYTES: usize = 8 << 20;
const PATTERN_BYTES: usize = 8 << 10;
/// This many bytes of compiled expressions count as one byte of the table.
const PATTERN_DISCOUNT: usize = 4;

/// The bytes that each namespace has used in some tables. Together, they get no more than one table has.
#[derive(Default)]
pub struct Budget(HashMap<String, usize>);

impl Budget {
    /// Counts an object, also if it is refused: it has cost work.
    pub fn charge(&mut self, namespace: &str, bytes: usize) -> Result<(), String> {
        if self.is_used_up(namespace) {
            return Err(exhausted());
        }
        *self.0.entry(namespace.to_owned()).or_default() += bytes.min(OBJECT_BYTES);
        match bytes > OBJECT_BYTES {
            true => Err(format!(
                "It needs {bytes} bytes of the routing table or more, the limit is {OBJECT_BYTES}. Split it"
            )),
            false => Ok(()),
        }
    }

    fn is_used_up(&self, namespace: &str) -> bool {
        self.0.get(namespace).is_some_and(|used| *used >= TABLE_BYTES)
    }

    /// Prepares the objects that fit into a table; the others get the reason. `prepare` also returns the size.
    ///
    /// The namespace that has used least goes next, with its oldest object. So those that are left out are the newest of
    /// the largest namespaces, and they are not prepared.
    pub fn admit<T, P>(
        &mut self,
        oldest_first: &[T],
        namespace: impl Fn(&T) -> &str,
        mut prepare: impl FnMut(usize, &T) -> (P, usize),
    ) -> Vec<Result<P, String>> {
        let mut queues = BTreeMap::<_, VecDeque<_>>::new();
        for (index, object) in oldest_first.iter().enumerate() {
            queues.entry(namespace(object)).or_default().push_back(index);
        }
        let mut queues: BinaryHeap<_> =
            queues.into_values().map(|queue| Reverse((0, queue[0], queue))).collect();
        let mut results = Vec::from_iter(oldest_first.iter().map(|_| None));
        let mut free = TABLE_BYTES;
        while let Some(Reverse((used, index, mut queue))) = queues.pop() {
            let object = &oldest_first[index];
            if free == 0 || self.is_used_up(namespace(object)) {
                continue;
            }
            let (prepared, bytes) = prepare(index, object);
            let result = self.charge(namespace(object), bytes).map(|()| prepared);
            let Some(rest) = free.checked_sub(if result.is_ok() { bytes } else { 0 }) else { continue };
            (results[index], free) = (Some(result), rest);
            queue.pop_front();
            queues.extend(
                queue.front().copied().map(|next| Reverse((used + bytes.min(OBJECT_BYTES), next, queue))),
            );
        }
        results.into_iter().map(|result| result.unwrap_or_else(|| Err(exhausted()))).collect()
    }
}

fn exhausted() -> String {
    format!("Its namespace has used its share of the routing table, which has a limit of {TABLE_BYTES} bytes")
}

/// The regular expressions of one object.
#[derive(Default)]
pub struct Patterns {
    work: usize,
    memory: usize,
}

impl Patterns {
    /// Compiles an expression, unless the earlier ones have reached the limit.
    pub fn add<T: Deref<Target: Deref<Target = Matcher>>>(
        &mut self,
        compile: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        if self.work >= PATTERNS_BYTES {
            return Err(format!(
                "the regular expressions of one object are limited to {PATTERNS_BYTES} bytes when compiled, about 1,000"
            ));
        }
        let result = compile();
        let bytes =
            result.as_ref().map_or_else(|error| pattern::wasted_bytes(error), |done| done.memory_bytes());
        self.memory += bytes;
        self.work += bytes.max(PATTERN_BYTES);
        result
    }

    pub fn table_bytes(&self) -> usize {
        self.memory / PATTERN_DISCOUNT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_objects_of_the_largest_namespace_are_left_out_unprepared() {
        let mut objects = vec![("huge", 17 << 20); 10];
        objects.extend([("large", 1 << 20); 1000].into_iter().chain([("small", 1 << 20); 5]));
        let mut prepared = 0;
        let results =
            Budget::default().admit(&objects, |object| object.0, |_, object| (prepared += 1, object.1));
        let admitted: Vec<_> = (0..objects.len()).filter(|index| results[*index].is_ok()).collect();
        assert_eq!(admitted, Vec::from_iter((10..69).chain(1010..1015)));
        assert!(results[3].as_ref().unwrap_err().contains("the limit is 16777216"));
        assert!(
            [4, 69].iter().all(|index| results[*index].as_ref().unwrap_err().contains("limit of 67108864"))
        );
        assert_eq!(prepared, 4 + 59 + 5);
    }
}
