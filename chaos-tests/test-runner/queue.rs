//! Decides which job starts next.

use crate::job::{Job, Lane};

/// Number of jobs that run side by side in addition to one for each core, because most of them wait.
const EXTRA_JOBS: usize = 1;

pub struct Queue {
    waiting: Vec<Job>,
    running: Vec<Lane>,
    limit: usize,
}

impl Queue {
    pub fn new(cores: usize) -> Queue {
        Queue { waiting: Vec::new(), running: Vec::new(), limit: cores + EXTRA_JOBS }
    }

    pub fn add(&mut self, job: Job) {
        self.waiting.push(job);
    }

    pub fn end(&mut self, lane: Lane) {
        let position = self.running.iter().position(|running| *running == lane);
        self.running.remove(position.expect("a job of this lane has started"));
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// Returns the oldest job that may start. One that runs alone waits until no other one is ready.
    pub fn start_next(&mut self) -> Option<Job> {
        let oldest = |lane| self.waiting.iter().position(|job| job.lane() == lane);
        let lanes = [Lane::Background, Lane::SideBySide, Lane::Alone];
        let position = lanes.into_iter().filter(|lane| self.has_room(*lane)).find_map(oldest)?;
        let job = self.waiting.remove(position);
        self.running.push(job.lane());
        Some(job)
    }

    fn has_room(&self, lane: Lane) -> bool {
        let count = |lane| self.running.iter().filter(|running| **running == lane).count();
        match lane {
            Lane::Background => count(Lane::Background) == 0,
            Lane::SideBySide => count(Lane::Alone) == 0 && count(Lane::SideBySide) < self.limit,
            Lane::Alone => count(Lane::Alone) == 0 && count(Lane::SideBySide) == 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_all(queue: &mut Queue) -> Vec<String> {
        std::iter::from_fn(|| queue.start_next()).map(|job| job.name).collect()
    }

    #[test]
    fn jobs_that_judge_by_the_clock_share_the_machine_only_with_the_background() {
        let mut queue = Queue::new(1);
        let add = |queue: &mut Queue, name: &str| queue.add(Job { name: name.into(), ..Job::default() });
        for name in ["e2e faults", "e2e install", "a", "b", "c", "e2e simulators", "chaos-tests simulation"] {
            add(&mut queue, name);
        }
        assert_eq!(start_all(&mut queue), ["e2e simulators", "a", "b"]);
        for (ended, started) in [
            (Lane::SideBySide, &["c"][..]),
            (Lane::SideBySide, &[]),
            (Lane::SideBySide, &["e2e faults"]),
            (Lane::Background, &["chaos-tests simulation"]),
        ] {
            queue.end(ended);
            assert_eq!(start_all(&mut queue), started);
        }
        add(&mut queue, "late");
        assert_eq!(start_all(&mut queue), [""; 0]);
        queue.end(Lane::Alone);
        assert_eq!(start_all(&mut queue), ["late"]);
        assert!(!queue.is_idle());
    }
}
