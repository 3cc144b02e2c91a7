//! Random changes between and during passes, with interruptions and power cuts.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rand::rngs::Xoshiro256PlusPlus as Random;
use rand::{RngExt, SeedableRng};
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags};

use super::fixture::Fixture;
use crate::inode::remove;
use crate::stage::INDEX;
use crate::{Control, Pass, Treatment, copy_selected};
use test_support::trees::{assert_same, paths};

const SEEDS: u64 = 60;

#[test]
fn an_exact_pass_equals_its_source_after_any_history() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut random = Random::seed_from_u64(seed);
        let fixture = Fixture::new(random.random());
        change(&fixture.from, 40, &mut random);
        for _ in 0..5 {
            match random.random_range(0..6) {
                0 => _ = fixture.live(),
                1 => _ = fixture.verify(),
                2 => cut_power(&fixture, &mut random),
                3 => disturbed_pass(&fixture, 0.1, random.random()),
                _ => disturbed_pass(&fixture, 0.0, random.random()),
            }
            change(&fixture.from, 8, &mut random);
        }
        fixture.verify();
        let copy = fixture.dir.path().join("copy");
        copy_selected(&fixture.from, &copy, &|_| Treatment::Copy).unwrap();
        assert_same(&fixture.from, &copy);
    }
}

/// Runs a live pass, at each step of which the source may change or the pass may end.
fn disturbed_pass(fixture: &Fixture, kill_probability: f64, seed: u64) {
    let random = RefCell::new(Random::seed_from_u64(seed));
    let check = |_| {
        let mut random = random.borrow_mut();
        if random.random_bool(0.2) {
            change(&fixture.from, 1, &mut random);
        }
        if random.random_bool(kill_probability) { Err(io::Error::other("killed")) } else { Ok(()) }
    };
    let control = Control { check: &check, ..Control::UNLIMITED };
    if let Err(error) = fixture.run(fixture.source(Pass::Live), control) {
        assert!(error.to_string().contains("killed"), "{error}");
    }
}

/// Damages the stage, and leaves an index from another epoch.
fn cut_power(fixture: &Fixture, random: &mut Random) {
    fixture.live();
    let index = fixture.stage.join(INDEX);
    let mut records = fs::read(&index).unwrap();
    records[0] ^= 1;
    for path in paths(&fixture.stage).iter().skip(1).rev() {
        match random.random_range(0..8) {
            0 => remove(path).unwrap(),
            1..4 if path.symlink_metadata().unwrap().is_file() => edit(path, random).unwrap(),
            _ => {}
        }
    }
    fs::write(index, records).unwrap();
}

fn change(top: &Path, count: usize, random: &mut Random) {
    for _ in 0..count {
        // Some changes are impossible, such as a hard link to a directory, or need root.
        let _refused = try_change(top, random);
    }
}

fn try_change(top: &Path, random: &mut Random) -> io::Result<()> {
    let all = paths(top);
    let dirs: Vec<&PathBuf> = all.iter().filter(|path| !path.is_symlink() && path.is_dir()).collect();
    let name = [b"abcdefg\xff"[random.random_range(0..8usize)]];
    let new = dirs[random.random_range(0..dirs.len())].join(OsStr::from_bytes(&name));
    let old = &all[random.random_range(0..all.len())];
    match random.random_range(0..22) {
        0..2 => fs::create_dir(new),
        2..6 => File::create_new(&new).and_then(|_| edit(&new, random)),
        6 => symlink(old, new),
        7 => Ok(rustix::fs::mknodat(CWD, new, FileType::Fifo, Mode::RWXU, 0)?),
        8 => fs::hard_link(old, new),
        9..12 => fs::rename(old, new),
        12 if old != top => remove(old),
        13 => lchown(old, Some(random.random_range(0..3)), Some(7)),
        14 => fs::set_permissions(old, Permissions::from_mode(0o700 | random.random_range(0..0o10000u32))),
        15 => Ok(rustix::fs::lsetxattr(old, "user.a", &[random.random::<u8>()], XattrFlags::empty())?),
        16 => Ok(rustix::fs::lremovexattr(old, "user.a")?),
        _ if old.is_file() => edit(old, random),
        _ => Ok(()),
    }
}

/// Changes the content of a file, and restores its modification time.
fn edit(path: &Path, random: &mut Random) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let modified = file.metadata()?.modified()?;
    let scale = [10, 20_000, 200_000u64][random.random_range(0..3usize)];
    let offset = random.random_range(0..scale);
    let length = random.random_range(1..scale);
    match random.random_range(0..5) {
        0 => file.set_len(offset)?,
        1 => rustix::fs::fallocate(
            &file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            length,
        )?,
        _ => file.write_all_at(&vec![random.random::<u8>(); length as usize], offset)?,
    }
    file.set_modified(modified)
}
