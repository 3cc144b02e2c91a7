//! Single properties of mirrors.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::net::Shutdown;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::mm::{MapFlags, ProtFlags};

use super::fixture::Fixture;
use crate::content::BLOCK_BYTES;
use crate::source::{Entry, Source};
use crate::stage::TREE;
use crate::stamp::SETTLE_SECONDS;
use crate::wire::{Message, VERSION, Wire};
use crate::{Attributes, Control, Kind, Pass, receive, send};
use test_support::trees::{paths, wait_for_tick};

const BIG: u64 = 1 << 20;

fn big_file(path: &Path) -> File {
    let file = File::create_new(path).unwrap();
    file.write_all_at(&vec![1; BIG as usize], 0).unwrap();
    file
}

#[test]
fn renames_and_small_changes_copy_little() {
    for fixture in Fixture::both() {
        fs::create_dir(fixture.from.join("a")).unwrap();
        let file = big_file(&fixture.from.join("a/big"));
        file.set_len(16 * BIG).unwrap();
        assert!((BIG..=2 * BIG).contains(&fixture.live().copied_bytes));
        fs::rename(fixture.from.join("a"), fixture.from.join("z")).unwrap();
        file.write_all_at(b"row", BIG / 2).unwrap();
        let progress = fixture.verify();
        assert_eq!(
            (progress.files, progress.done_bytes, progress.copied_bytes),
            (2, 16 * BIG, BLOCK_BYTES as u64)
        );
        assert!(fixture.stage.join(TREE).join("z/big").metadata().unwrap().blocks() * 512 <= 2 * BIG);
    }
}

#[test]
fn a_file_that_a_changed_copy_replaces_is_not_sent_again() {
    let fixture = Fixture::new(true);
    big_file(&fixture.from.join("big"));
    fixture.live();
    big_file(&fixture.from.join("new")).write_all_at(b"row", 7).unwrap();
    fs::rename(fixture.from.join("new"), fixture.from.join("big")).unwrap();
    assert_eq!(fixture.verify().copied_bytes, BLOCK_BYTES as u64);
}

/// A damaged copy is repaired only if the pass reads it.
#[test]
fn only_settled_files_of_the_same_epoch_are_skipped() {
    for (case, content) in [("settled", "lost"), ("recent", "rows"), ("clock step", "rows")] {
        for fixture in Fixture::both() {
            fs::write(fixture.from.join("file"), "rows").unwrap();
            let meta = fixture.from.join("file").metadata().unwrap();
            let mut source = fixture.source(Pass::Live);
            source.stamper.settled_before =
                Some((meta.ctime() + i64::from(case != "recent"), meta.ctime_nsec()));
            source.stamper.epoch ^= u64::from(case == "clock step");
            fixture.run(source, Control::UNLIMITED).unwrap();
            let copy = fixture.stage.join(TREE).join("file");
            fs::write(&copy, "lost").unwrap();
            fixture.run(fixture.source(Pass::Exact), Control::UNLIMITED).unwrap();
            assert_eq!(fs::read_to_string(copy).unwrap(), content, "{case}");
        }
    }
}

#[test]
fn writes_to_a_dirty_mapped_page_are_copied() {
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let dir = tempfile::tempdir_in(parent).unwrap();
        let fixture = Fixture { from: dir.path().to_owned(), ..Fixture::new(false) };
        let file = big_file(&fixture.from.join("big"));
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: Linux chooses a free address.
        let page =
            unsafe { rustix::mm::mmap(std::ptr::null_mut(), 1, access, MapFlags::SHARED, &file, 0) }.unwrap();
        // SAFETY: the byte is in the file, and stays mapped.
        let write = |byte: u8| unsafe { page.cast::<u8>().write_volatile(byte) };
        write(2);
        wait_for_tick();
        let mut source = Source::open(&fixture.from, Pass::Live).unwrap();
        if let Some((seconds, _)) = &mut source.stamper.settled_before {
            *seconds += SETTLE_SECONDS;
        }
        fixture.run(source, Control::UNLIMITED).unwrap();
        write(3);
        fixture.verify();
    }
}

#[test]
fn a_pass_stops_at_the_reserve_and_resumes_within_a_file() {
    for fixture in Fixture::both() {
        big_file(&fixture.from.join("big"));
        let used = Cell::new(0u64);
        let has_room = |bytes: u64, _: u64| -> io::Result<bool> {
            used.set(used.get() + bytes);
            Ok(used.get() <= BIG / 4)
        };
        let outcome =
            fixture.run(fixture.source(Pass::Live), Control { has_room: &has_room, ..Control::UNLIMITED });
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fixture.verify().copied_bytes, BIG - BIG / 4);
    }
}

#[test]
fn a_source_that_is_not_paused_yields_no_tree() {
    let fixture = Fixture::new(false);
    let file = big_file(&fixture.from.join("big"));
    let check = |_| file.set_len(file.metadata().unwrap().len() + 1);
    let control = Control { check: &check, ..Control::UNLIMITED };
    assert!(fixture.run(fixture.source(Pass::Live), control).unwrap().finish().is_err());
    let error = fixture.run(fixture.source(Pass::Exact), control).unwrap_err();
    assert!(error.to_string().contains("changed the file"), "{error}");
}

#[test]
fn a_missing_source_or_another_type_of_pass_fails_both_sides() {
    for (name, pass, reason) in [("none", Pass::Exact, "No such file"), ("from", Pass::Live, "unexpected")] {
        let fixture = Fixture::new(true);
        let from = fixture.dir.path().join(name);
        let (near, far) = UnixStream::pair().unwrap();
        let sender = std::thread::spawn(move || send(&from, far, pass, Control::UNLIMITED));
        let error = receive(near, &fixture.stage, Pass::Exact, Control::UNLIMITED).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert!(sender.join().unwrap().is_err());
    }
}

#[test]
fn invalid_entries_do_not_leave_the_stage() {
    for (depth, name) in [(0, ".."), (0, "../../from/x"), (0, "+/x"), (0, "+"), (1, "x"), (usize::MAX, "x")] {
        let fixture = Fixture::new(true);
        symlink(&fixture.from, fixture.from.join("+")).unwrap();
        let (link, _) = fixture.source(Pass::Live).next_entry().unwrap().unwrap();
        let bad = Entry { depth, name: name.into(), kind: Kind::Directory, ..link.clone() };
        let (near, far) = UnixStream::pair().unwrap();
        let mut wire = Wire::new(&far);
        wire.put(&VERSION).unwrap();
        for message in
            [Message::Begin(Pass::Live, Attributes::default()), Message::Entry(link), Message::Entry(bad)]
        {
            wire.send(&message).unwrap();
        }
        far.shutdown(Shutdown::Write).unwrap();
        let error = receive(near, &fixture.stage, Pass::Live, Control::UNLIMITED).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{name}: {error}");
        assert_eq!(paths(&fixture.from).len(), 2);
    }
}

#[test]
fn mounts_are_left_out() {
    let fixture = Fixture::new(false);
    let point = fixture.from.join("mount");
    fs::create_dir(&point).unwrap();
    // A bind mount has the device number of the tree.
    rustix::mount::mount_bind(&point, &point).unwrap();
    let files = fixture.live().files;
    rustix::mount::unmount(&point, rustix::mount::UnmountFlags::DETACH).unwrap();
    assert_eq!(files, 0);
}
