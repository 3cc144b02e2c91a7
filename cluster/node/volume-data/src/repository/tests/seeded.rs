//! Random damage to the files of a repository. Encryption gives them random names, so a seed does not fix their order.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::Xoshiro256PlusPlus as Random;
use rand::{RngExt, SeedableRng};

use super::lab::Lab;
use crate::repository::Files;
use test_support::trees::paths;

const SEEDS: u64 = 10;
/// Number of repaired repositories that restic checks, which takes a while.
const RESTIC_RUNS: usize = 2;

#[test]
fn a_repository_recovers_from_any_damage() {
    let mut restic_runs = 0;
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut random = Random::seed_from_u64(seed);
        let lab = Lab::new("rm data; mkdir -p a/b c; truncate -s 1M c/sparse");
        let (snapshots, copies): (Vec<String>, Vec<PathBuf>) =
            (0..3).map(|round| change_and_back_up(&lab, round, &mut random)).unzip();
        let changed = damage(&lab, &mut random);
        let reported = BTreeSet::from_iter(lab.check().damaged_files);
        assert!(changed.is_subset(&reported), "{changed:?} {reported:?}");
        let before = losses(&lab, &snapshots, &copies);
        lab.check_and_repair();
        if seed % 2 == 0 {
            lab.repository.prune().unwrap();
        }
        assert_eq!(losses(&lab, &snapshots, &copies), before);
        let mut failing = snapshots.clone();
        failing.retain(|snapshot| lab.repository.try_restore(snapshot).is_err());
        assert_eq!(lab.repository.incomplete(&snapshots).unwrap(), failing);
        let earlier = lab.storage.list("index").unwrap();
        lab.assert_restores(&lab.back_up_changes().unwrap());
        lab.repository.verify_indexes(&|id| earlier.iter().any(|index| index.0 == id)).unwrap();
        if restic_runs < RESTIC_RUNS && reported.iter().any(|file| file.starts_with("data")) {
            for snapshot in lab.repository.incomplete(&snapshots).unwrap() {
                lab.repository.forget(&snapshot).unwrap();
            }
            lab.restic("check --read-data");
            restic_runs += 1;
        }
    }
    assert!(restic_runs > 0);
}

/// Returns the snapshot, and a copy of the volume.
fn change_and_back_up(lab: &Lab, round: u32, random: &mut Random) -> (String, PathBuf) {
    for _ in 0..4 {
        let directory = lab.volume.join(["", "a", "a/b", "c"][random.random_range(0..4usize)]);
        let content: Vec<u8> = (0..random.random_range(1..3000)).map(|_| random.random()).collect();
        fs::write(directory.join(random.random_range(0..9).to_string()), content).unwrap();
    }
    lab.shell(&format!("cp -a . ../copy{round}"));
    (lab.back_up_changes().unwrap().snapshot, lab.dir.path().join(format!("copy{round}")))
}

/// Rots, truncates or removes files. Returns those that remain with another content.
fn damage(lab: &Lab, random: &mut Random) -> BTreeSet<String> {
    let (mut files, mut changed) = (lab.storage.files.lock(), BTreeSet::new());
    files.retain(|(kind, id), content| {
        let position = random.random_range(0..content.len());
        match random.random_range(0..16) {
            _ if kind == "config" || kind == "keys" => return true,
            0 => return false,
            1 => content.truncate(position),
            2 | 3 => content[position] ^= 0x10,
            _ => return true,
        }
        changed.insert(format!("{kind}/{id}"));
        true
    });
    changed
}

/// Returns the damaged paths of each readable snapshot, and checks that all other files are restored.
fn losses(lab: &Lab, snapshots: &[String], copies: &[PathBuf]) -> Vec<Option<String>> {
    let compare = |(snapshot, copy): (&String, &PathBuf)| {
        let (tree, count) = lab.restore_readable(snapshot).ok()?;
        let list = fs::read_to_string(tree.join("trireme-damaged-files.txt")).unwrap_or_default();
        assert_eq!(list.lines().count() as u64, count);
        for path in paths(copy).iter().filter(|path| path.is_file()) {
            let name = Path::new(".").join(path.strip_prefix(copy).unwrap());
            let is_same = fs::read(tree.join(&name)).ok() == fs::read(path).ok();
            assert_eq!(is_same, !list.lines().any(|line| name.starts_with(line)), "{name:?} {list}");
        }
        Some(list)
    };
    snapshots.iter().zip(copies).map(compare).collect()
}
