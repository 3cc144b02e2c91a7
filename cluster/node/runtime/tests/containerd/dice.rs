//! The random choices of one seed.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub struct Dice {
    pub seed: u64,
    random: StdRng,
    /// Names of the peculiarities that were chosen.
    pub habits: BTreeSet<&'static str>,
}

impl Dice {
    pub fn new(seed: u64) -> Dice {
        Dice { seed, random: StdRng::seed_from_u64(seed), habits: BTreeSet::new() }
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.random.random_range(0..limit)
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// Chooses a habit once in `odds` times.
    pub fn habit(&mut self, name: &'static str, odds: usize) -> bool {
        let is_chosen = self.below(odds) == 0;
        self.habits.extend(is_chosen.then_some(name));
        is_chosen
    }

    /// Chooses one of these habits. An empty name stands for none.
    pub fn one_of(&mut self, names: &[&'static str]) -> &'static str {
        let name = self.pick(names);
        self.habits.extend((!name.is_empty()).then_some(name));
        name
    }

    pub fn has(&self, name: &str) -> bool {
        self.habits.contains(name)
    }
}
