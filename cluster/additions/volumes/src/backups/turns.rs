//! Decides which of the due backups starts next. Namespaces take turns, and a long backup holds up only its own namespace.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// Backups at one time: of one namespace, that have just begun, and in all.
const MAX_OF_NAMESPACE: usize = 4;
const MAX_SHORT: usize = 4;
const MAX_RUNS: usize = 8;
/// Age from which a backup shares its node with one of another namespace.
pub(super) const LONG_RUN: Duration = Duration::from_secs(15);

pub(super) struct Run {
    namespace: String,
    node: String,
    begun: Instant,
}

#[derive(Default)]
pub(super) struct Turns {
    /// For each namespace, the number of its last start.
    last: HashMap<String, u64>,
    starts: u64,
}

impl Run {
    pub fn new(namespace: String, node: String) -> Run {
        Run { namespace, node, begun: Instant::now() }
    }

    fn is_long(&self) -> bool {
        self.begun.elapsed() >= LONG_RUN
    }

    fn fits(&self, running: &[&Run]) -> bool {
        let shares_node = match Vec::from_iter(running.iter().filter(|other| other.node == self.node))[..] {
            [] => true,
            [other] => other.is_long() && other.namespace != self.namespace,
            _ => false,
        };
        shares_node
            && running.iter().filter(|other| other.namespace == self.namespace).count() < MAX_OF_NAMESPACE
    }
}

impl Turns {
    /// Returns the index of the one that starts now. Of one namespace, it is the first that fits.
    pub fn next(&mut self, due: &[Run], running: &[&Run]) -> Option<usize> {
        if running.len() >= MAX_RUNS || running.iter().filter(|run| !run.is_long()).count() >= MAX_SHORT {
            return None;
        }
        let fitting = due.iter().enumerate().filter(|(_, run)| run.fits(running));
        let (index, run) = fitting.min_by_key(|(_, run)| self.last.get(&run.namespace))?;
        self.starts += 1;
        self.last.insert(run.namespace.clone(), self.starts);
        Some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(text: &str) -> Vec<Run> {
        text.split(' ').map(|run| Run::new(run[..1].to_owned(), run[1..].to_owned())).collect()
    }

    #[test]
    fn namespaces_take_turns() {
        let (mut turns, mut due, mut order) = (Turns::default(), runs("a1 a1 a1 b1 b1 c1"), String::new());
        while let Some(index) = turns.next(&due, &[]) {
            order += &due.remove(index).namespace;
        }
        assert_eq!(order, "abcaba");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_backup_holds_up_only_its_own_namespace() {
        let running = runs("a1 a2 a3 a4");
        let next = |due: &str| Turns::default().next(&runs(due), &Vec::from_iter(&running));
        assert_eq!(next("b1 b5"), None);
        tokio::time::sleep(LONG_RUN).await;
        assert_eq!([next("a1 a5"), next("a1 b1"), next("b5")], [None, Some(1), Some(0)]);
    }
}
