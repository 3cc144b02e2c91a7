//! Checks, repairs and pruning of damaged repositories.

use std::collections::BTreeSet;
use std::{fs, io, slice};

use super::lab::Lab;
use crate::repository::{Checked, Files, Share};

/// `data` fills the middle of the pack of chunks.
const THREE_FILES: &str = "echo first > a; mkdir sub; ln data sub/link; echo last > z";

fn rot(pack: &mut [u8]) {
    pack[30_000] ^= 1;
}

#[test]
fn checks_continue_after_each_other_and_wrap_round() {
    let lab = Lab::new("");
    // Each pack is larger than the smallest share.
    lab.shell("for name in $(seq 20); do head -c 9 /dev/urandom > $name; done");
    lab.back_up().unwrap();
    lab.damage_pack(|pack| rot(pack));
    let (packs, mut after) = (lab.storage.list("data").unwrap(), String::new());
    for (id, bytes) in packs.iter().chain(&packs) {
        let checked = lab.repository.check(&Share { after, bytes: 0 }).unwrap();
        let damaged_files = Vec::from_iter((*bytes > 65536).then(|| format!("data/{id}")));
        assert_eq!(checked, Checked { last: id.clone(), read_bytes: *bytes, damaged_files });
        after = checked.last;
    }
    assert_eq!(lab.check().read_bytes, packs.iter().map(|pack| pack.1).sum::<u64>());
}

#[test]
fn a_backup_after_a_repair_heals_earlier_snapshots() {
    let lab = Lab::new(THREE_FILES);
    let first = lab.back_up_changes().unwrap();
    lab.damage_pack(|pack| rot(pack));
    lab.check_and_repair();
    let snapshots = slice::from_ref(&first.snapshot);
    assert_eq!(lab.repository.incomplete(snapshots).unwrap(), snapshots);
    lab.back_up_changes().unwrap();
    lab.assert_restores(&first);
    assert_eq!(lab.repository.try_restore(&first.snapshot).unwrap(), first.bytes);
}

#[test]
fn a_repair_keeps_files_that_are_intact() {
    let lab = Lab::new("");
    lab.back_up().unwrap();
    let before = lab.storage.files.lock().clone();
    let damaged_files = before.keys().map(|(kind, id)| format!("{kind}/{id}")).collect();
    lab.repository.repair(&Checked { damaged_files, ..Checked::default() }).unwrap();
    assert!(*lab.storage.files.lock() == before);
}

fn with_rotten_pack_and_index() -> (Lab, String) {
    let lab = Lab::new(THREE_FILES);
    let snapshot = lab.back_up().unwrap().snapshot;
    lab.damage_pack(|pack| rot(pack));
    lab.storage.files.lock().iter_mut().find(|(key, _)| key.0 == "index").unwrap().1[20] ^= 1;
    (lab, snapshot)
}

/// Only `a` precedes the cut. Threads sometimes fill the pack in another order, so this may take several backups.
fn with_truncated_pack() -> (Lab, String) {
    for _ in 0..20 {
        let lab = Lab::new(THREE_FILES);
        let snapshot = lab.back_up().unwrap().snapshot;
        lab.damage_pack(|pack| pack.truncate(30_000));
        let (tree, damaged) = lab.restore_readable(&snapshot).unwrap();
        if damaged == 3 && fs::read(tree.join("a")).unwrap() == b"first\n" {
            return (lab, snapshot);
        }
    }
    panic!("no backup has only `a` before the cut");
}

#[test]
fn an_interrupted_repair_and_pruning_lose_nothing() {
    for changes in 0.. {
        let (lab, snapshot) =
            if changes % 2 == 0 { with_rotten_pack_and_index() } else { with_truncated_pack() };
        let checked = lab.check();
        *lab.storage.budget.lock() = Some(changes / 2);
        let repaired = lab.repository.repair(&checked);
        *lab.storage.budget.lock() = None;
        _ = lab.repository.prune();
        lab.repository.repair(&checked).unwrap();
        lab.repository.prune().unwrap();
        let (tree, damaged) = lab.restore_readable(&snapshot).unwrap();
        assert_eq!(fs::read(tree.join("a")).unwrap(), b"first\n");
        assert_eq!(damaged, 2 + changes as u64 % 2);
        lab.assert_restores(&lab.back_up().unwrap());
        if repaired.is_ok() && changes % 2 == 1 {
            break;
        }
    }
}

#[test]
fn pruning_frees_space_beside_an_incomplete_snapshot() {
    let lab = Lab::new(THREE_FILES);
    let damaged = lab.back_up().unwrap().snapshot;
    lab.damage_pack(|pack| rot(pack));
    lab.check_and_repair();
    lab.shell("rm -r *; head -c 70000 /dev/urandom > other");
    lab.repository.forget(&lab.back_up().unwrap().snapshot).unwrap();
    lab.repository.prune().unwrap();
    assert!(lab.storage.list("data").unwrap().iter().all(|pack| pack.1 < 65536));
    assert_eq!(lab.repository.snapshots().unwrap(), slice::from_ref(&damaged));
    assert_eq!(lab.restore_readable(&damaged).unwrap().1, 2);
}

#[test]
fn pruning_keeps_the_packs_of_a_lost_index() {
    let lab = Lab::new("");
    let saved = lab.back_up().unwrap();
    lab.storage.files.lock().retain(|key, _| key.0 != "index");
    lab.repository.prune().unwrap();
    lab.assert_restores(&saved);
}

#[test]
fn a_damaged_snapshot_does_not_fail_backups() {
    let lab = Lab::new("");
    let key = ("snapshots".to_owned(), lab.back_up_changes().unwrap().snapshot);
    lab.storage.files.lock().get_mut(&key).unwrap()[20] ^= 1;
    lab.assert_restores(&lab.back_up_changes().unwrap());
}

#[test]
fn the_list_of_damaged_files_replaces_no_file() {
    let lab = Lab::new(THREE_FILES);
    lab.shell("ln -s ../../outside trireme-damaged-files.txt");
    let snapshot = lab.back_up().unwrap().snapshot;
    lab.damage_pack(|pack| rot(pack));
    lab.storage.files.lock().retain(|key, _| key.0 != "index");
    *lab.storage.budget.lock() = Some(0);
    let (tree, damaged) = lab.restore_readable(&snapshot).unwrap();
    assert_eq!(fs::read_to_string(tree.join("trireme-damaged-files-2.txt")).unwrap(), "./data\n./sub/link\n");
    assert_eq!((damaged, fs::read(tree.join("data")).unwrap()), (2, vec![0; 65536]));
    assert!(tree.join("trireme-damaged-files.txt").is_symlink() && !lab.dir.path().join("outside").exists());
}

#[test]
fn no_error_of_the_storage_is_damage() {
    let lab = Lab::new(THREE_FILES);
    let snapshot = lab.back_up().unwrap().snapshot;
    let operations: [&dyn Fn() -> io::Result<()>; 5] = [
        &|| lab.repository.check(&Share { after: String::new(), bytes: u64::MAX }).map(drop),
        &|| lab.repository.repair(&Checked::default()),
        &|| lab.repository.incomplete(slice::from_ref(&snapshot)).map(drop),
        &|| lab.repository.try_restore(&snapshot).map(drop),
        &|| lab.restore_readable(&snapshot).map(drop),
    ];
    let names = || BTreeSet::from_iter(lab.storage.files.lock().keys().cloned());
    let before = names();
    for operation in operations {
        for reads in 0.. {
            *lab.storage.reads_before_error.lock() = Some(reads);
            let result = operation();
            if lab.storage.reads_before_error.lock().take().is_some() {
                result.unwrap();
                break;
            }
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::Other);
        }
    }
    assert_eq!(names(), before);
}
