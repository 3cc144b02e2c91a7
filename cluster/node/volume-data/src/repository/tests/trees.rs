//! Backups and restores without faults.

use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{XattrFlags, setxattr};
use rustix::io::Errno;

use super::lab::{Lab, PASSWORD};
use crate::repository::{Repository, node};
use file_tree::{Control, Inode, Kind};
use test_support::trees::assert_same;

const VARIED: &str = r#"mkdir -p top/a/empty; cd top; cp ../data a/file; ln a/file link; ln -s /missing dangling; mkfifo fifo
    touch a.b "$(printf 'odd\377\n"\\\001')"; truncate -s 2200000 sparse; echo end >> sparse
    chown 70:71 a/file a .. 2>/dev/null || true
    chmod 6750 a/file; chmod 1777 a; chmod 2770 ..; touch -d '1969-07-20 20:17:40.5' a.b"#;

#[test]
fn all_types_and_attributes_survive() {
    let lab = Lab::new(VARIED);
    lab.shell(r#"ln -s "$(printf '\377')" raw; ln -P raw raw2; ln top/fifo fifo2"#);
    Inode::create(&lab.volume.join("socket"), &Kind::Socket).unwrap();
    // tmpfs has attributes of users since Linux 6.6.
    let set = setxattr(lab.volume.join("data"), "user.a", b"\xff", XattrFlags::empty());
    assert!(matches!(set, Ok(()) | Err(Errno::NOTSUP)));
    let tree = lab.assert_restores(&lab.back_up().unwrap());
    assert!(tree.join("top/sparse").metadata().unwrap().blocks() <= 128);
    let device = Inode::open("/dev/null".as_ref()).unwrap();
    assert_eq!(node::kind(&node::describe("null".as_ref(), &device).unwrap()), device.kind().unwrap());
}

#[test]
fn restic_checks_and_restores_a_backup() {
    let lab = Lab::new(VARIED);
    lab.back_up().unwrap();
    lab.restic("check --read-data");
    lab.restic("restore latest --target restored");
    assert_same(&lab.volume.join("top"), &lab.dir.path().join("restored/top"));
}

#[test]
fn an_empty_volume_is_restored() {
    let lab = Lab::new("rm data");
    lab.assert_restores(&lab.back_up().unwrap());
}

#[test]
fn a_repository_needs_its_password_and_is_created_once() {
    let lab = Lab::new("");
    assert!(Repository::open(lab.storage.clone(), "wrong").is_err());
    assert!(Repository::create(lab.storage.clone(), PASSWORD).is_err());
}

#[test]
fn another_copy_adds_only_a_snapshot() {
    let lab = Lab::new("ln data link; cp -a . ../copy");
    lab.back_up().unwrap();
    let before = lab.storage.files.lock().len();
    let saved = lab.repository.back_up(&lab.dir.path().join("copy"), None, Control::UNLIMITED).unwrap();
    assert_eq!((saved.bytes, lab.storage.files.lock().len()), (2 * 65536, before + 1));
}

#[test]
fn only_unchanged_files_are_skipped() {
    let lab = Lab::new("mkdir a b; printf 1 > a/f; printf 2 > b/f; touch -d @9 a/f b/f");
    let round = |after_copy: &str| {
        let original = super::lab::settle_at_once(&lab.volume).unwrap();
        lab.shell(&format!("rm -rf ../copy; cp -a . ../copy; {after_copy}"));
        let saved = lab.repository.back_up(&lab.dir.path().join("copy"), Some(original), Control::UNLIMITED);
        fs::read_to_string(lab.restore(&saved.unwrap().snapshot).unwrap().join("a/f")).unwrap()
    };
    assert_eq!(round(""), "1");
    assert_eq!(round("printf x > ../copy/a/f; touch -d @9 ../copy/a/f"), "1", "the copy was read");
    assert_eq!(round("mv a c; mv b a"), "1");
    assert_eq!(round(""), "2");
    assert_eq!(round("printf 3 > a/f; touch -d @9 a/f"), "2");
    assert_eq!(round(""), "3");
}

#[test]
fn pruning_keeps_a_file_with_the_bytes_of_a_directory() {
    let lab = Lab::new("rm data; mkdir empty");
    let first = lab.back_up().unwrap();
    let earlier: Vec<String> = lab.storage.files.lock().keys().map(|key| key.1.clone()).collect();
    lab.shell(r#"echo '{"nodes":[]}' > graph.json"#);
    let second = lab.back_up().unwrap();
    lab.repository.verify_indexes(&|id| earlier.iter().any(|known| known == id)).unwrap();
    lab.repository.forget(&first.snapshot).unwrap();
    lab.repository.prune().unwrap();
    lab.assert_restores(&second);
    lab.restic("check --read-data");
}
