//! Histories that are trimmed while they grow.

use std::collections::HashSet;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::plan::{TrimPlan, Weight, plan, threshold};
use crate::history::cascade::Relations;
use crate::history::entries::MAX_ENTRIES;
use registry::encryption::history_key::{HistoryKey, PREFIX};

const LIMIT: u64 = 64 << 20;
const MB: u64 = 1_000_000;

#[derive(Default)]
struct Recorded {
    key: String,
    /// The position among all entries that were ever added.
    uid: String,
    namespace_uid: String,
    owner: String,
    claim: String,
    weight: Weight,
}

#[derive(Default)]
struct Model {
    entries: Vec<Recorded>,
    added: usize,
}

impl Model {
    fn add(&mut self, object: &str, verb: &str, bytes: u64) -> &mut Recorded {
        let key = format!("{PREFIX}core/{object}/{verb}-1-a");
        let weight = Weight { bytes, ..Weight::default() };
        self.entries.push(Recorded { key, uid: self.added.to_string(), weight, ..Recorded::default() });
        self.added += 1;
        self.entries.last_mut().unwrap()
    }

    /// Adds the namespace, its claim and volume if `claim_bytes` is not 0, and two Secrets. Returns their UIDs.
    fn delete_namespace(&mut self, name: &str, lifetime: u64, bytes: u64, claim_bytes: u64) -> Range<usize> {
        let root = self.added;
        self.add(&format!("namespaces/{name}"), "delete", 1000).weight.lifetime = lifetime;
        if claim_bytes > 0 {
            let claim = self.add(&format!("persistentvolumeclaims/{name}/data"), "delete", claim_bytes);
            (claim.namespace_uid, claim.weight.has_data) = (root.to_string(), true);
            let volume = self.add(&format!("persistentvolumes/v{root}"), "delete", 1000);
            (volume.claim, volume.weight.has_data) = ((root + 1).to_string(), true);
        }
        for n in 0..2 {
            self.add(&format!("secrets/{name}/s{n}"), "delete", bytes / 2).namespace_uid = root.to_string();
        }
        root..self.added
    }

    /// Trims, and checks the size and that no owner outlasts a dependant.
    fn trim(&mut self, limit: u64) -> TrimPlan {
        let relations = self.entries.iter().map(|entry| Relations {
            key: HistoryKey::parse(&entry.key).unwrap(),
            uid: &entry.uid,
            owners: &entry.owner,
            namespace_uid: &entry.namespace_uid,
            claim: &entry.claim,
            ..Relations::default()
        });
        let weights: Vec<_> = self.entries.iter().map(|entry| entry.weight).collect();
        let plan = plan(&relations.collect::<Vec<_>>(), &weights, limit);
        let owners: HashSet<_> = plan.removed.iter().rev().map(|at| self.entries.remove(*at).owner).collect();
        assert!(self.entries.iter().all(|entry| !owners.contains(&entry.uid)));
        assert!(self.entries.iter().map(|entry| entry.weight.bytes).sum::<u64>() <= threshold(limit));
        plan
    }

    fn count(&self, uids: &Range<usize>) -> usize {
        self.entries.iter().filter(|entry| uids.contains(&entry.uid.parse::<usize>().unwrap())).count()
    }

    /// Adds a short-lived namespace, an update, and an owner with a dependant. Returns the UIDs for the namespace.
    fn churn(&mut self, random: &mut StdRng, claim_bytes: u64) -> Range<usize> {
        let n = self.added;
        let owner = self.add(&format!("secrets/busy/o{n}"), "delete", 1000).uid.clone();
        self.add(&format!("secrets/busy/u{}", n % 3), "update", random.random_range(1000..MB));
        self.add("secrets/busy/dependant", "delete", random.random_range(1000..MB)).owner = owner;
        let name = if random.random_bool(0.8) { "prod".to_owned() } else { format!("ci-{n}") };
        self.add(&format!("namespaces/{name}"), "create", 500);
        let uids = self.delete_namespace(
            &name,
            random.random_range(0..4),
            random.random_range(MB..2 * MB),
            claim_bytes,
        );
        self.trim(LIMIT);
        uids
    }
}

#[test]
fn churn_displaces_neither_an_older_namespace_nor_kept_volumes() {
    for seed in 0..18_u8 {
        let mut random = StdRng::seed_from_u64(seed.into());
        let mut model = Model::default();
        // With the last size, the claims alone exceed the limit.
        let claim_bytes = [0, 2000, MB][usize::from(seed % 3)];
        let mut churn: Vec<_> = (0..seed % 2 * 30).map(|_| model.churn(&mut random, claim_bytes)).collect();
        let lifetime = [5, 60, 1_000_000][usize::from(seed / 6)];
        let bytes = if random.random_bool(0.5) { 33 * MB } else { 5000 };
        let prod = model.delete_namespace("prod", lifetime, bytes, random.random_range(0..2));
        let quiet = model.added..model.added + 1;
        model.add("secrets/quiet/a", "update", 1000);
        for _ in 0..70 {
            let latest = model.churn(&mut random, claim_bytes);
            assert!(claim_bytes == MB || model.count(&latest) == latest.len(), "seed {seed}");
            churn.push(latest);
        }
        assert_eq!([model.count(&prod), model.count(&quiet)], [prod.len(), 1], "seed {seed}");
        let allowed = [[0, 3, 3], [3, 3, 5], [0, 3, 5]][usize::from(seed % 3)];
        assert!(churn.iter().all(|uids| allowed.contains(&model.count(uids))), "seed {seed}");
    }
}

#[test]
fn long_lived_previews_leave_space_for_a_younger_namespace_and_for_new_entries() {
    for (lifetime, bytes, later) in
        [(1800, 5 * MB, 60), (5, 5 * MB, 60), (3700, 5 * MB, 60), (1800, 33 * MB, 0)]
    {
        let mut model = Model::default();
        let add_previews = |model: &mut Model, count: usize| {
            for _ in 0..count {
                model.delete_namespace("preview", 7200, MB, 2000);
                let is_trimmed = model.trim(LIMIT).newest_lost.is_some();
                let size: u64 = model.entries.iter().map(|entry| entry.weight.bytes).sum();
                assert!(!is_trimmed || size <= LIMIT / 4 * 3, "{size}");
            }
        };
        add_previews(&mut model, 66);
        let prod = model.delete_namespace("prod", lifetime, bytes, 2000);
        model.trim(LIMIT);
        add_previews(&mut model, later);
        assert_eq!(model.count(&prod), prod.len(), "{lifetime} s, {bytes} bytes");
    }
}

#[test]
fn large_churn_displaces_none_of_several_old_namespaces() {
    let mut model = Model::default();
    let old = [10 * MB, MB, 33 * MB].map(|bytes| model.delete_namespace("old", 1_000_000, bytes, 0));
    for bytes in [MB, 30 * MB].repeat(20) {
        model.delete_namespace("ci", 60, bytes, 0);
        model.trim(LIMIT);
    }
    assert_eq!(old.map(|uids| model.count(&uids)), [3, 3, 3]);
}

#[test]
fn of_equally_young_namespaces_the_first_and_the_last_stay() {
    let mut model = Model::default();
    let all: Vec<_> = (0..60).map(|_| model.delete_namespace("ci", 0, 13 * MB / 10, 0)).collect();
    let large = model.delete_namespace("large", 0, 33 * MB, 0);
    let plan = model.trim(LIMIT);
    assert_eq!([&all[0], &all[30], &large].map(|uids| model.count(uids)), [3, 0, 3]);
    assert!(plan.superseded.len() == 1 && plan.newest_lost.is_some(), "{plan:?}");
}

#[test]
fn a_namespace_beyond_the_limit_keeps_its_volume_and_displaces_nothing() {
    let mut model = Model::default();
    model.add("secrets/a/x", "update", MB);
    model.delete_namespace("huge", 1_000_000, LIMIT, 2000);
    assert_eq!(model.trim(LIMIT).removed, [4, 5]);
    assert_eq!(model.trim(0).removed.len(), 4);
}

#[test]
fn an_object_keeps_its_newest_entries() {
    let mut model = Model::default();
    model.add("secrets/a/quiet", "update", 1);
    for _ in 0..MAX_ENTRIES + 2 {
        model.add("secrets/a/busy", "update", 1);
    }
    let plan = model.trim(LIMIT);
    assert_eq!((plan.removed, plan.newest_lost), (vec![1, 2], None));
}
