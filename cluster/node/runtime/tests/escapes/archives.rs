//! Image layers that try to write outside of their directory.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use tar::EntryType;

use super::*;
use crate::support::*;

type Entry<'a> = (&'a str, EntryType, u32, &'a str, &'a [u8]);

/// Same as `tar_of`, but accepts names with `..` and absolute names.
fn hostile(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, kind, mode, link, data) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(*mode);
        header.set_size(data.len() as u64);
        header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
        header.as_mut_bytes()[157..157 + link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        builder.append(&header, *data).expect("append");
    }
    builder.into_inner().expect("tar")
}

/// Imports an image with this layer. The caller checks that no file was written outside.
async fn import(f: &Fixture, entries: &[Entry<'_>]) -> Result<(), String> {
    let archive = f.root.join("hostile.tar");
    std::fs::write(&archive, docker_archive(&hostile(entries), "hostile:latest")).expect("write");
    f.runtime().import_archive(&archive).await.map(drop).map_err(|e| e.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn tar_members_that_leave_the_layer() {
    let f = Fixture::new("tar").await;
    let target = f.root.join("target");
    std::fs::create_dir(&target).expect("mkdir");
    std::fs::write(target.join("victim"), "untouched").expect("write");
    let outside = target.display().to_string();
    let victim = target.join("victim").display().to_string();
    let file = EntryType::Regular;
    let link = EntryType::Symlink;
    let hard = EntryType::Link;
    let climbing = format!("../../../../../../../../../../..{victim}");
    let dir = EntryType::Directory;
    let attempts: [&[Entry<'_>]; 10] = [
        &[(&climbing, file, 0o644, "", b"escaped")],
        &[(&victim, file, 0o644, "", b"escaped")],
        &[("door", link, 0o777, &outside, b""), ("door/victim", file, 0o644, "", b"escaped")],
        &[
            ("door", link, 0o777, "../../../../../..", b""),
            (&format!("door{victim}"), file, 0o644, "", b"escaped"),
        ],
        &[("inside", hard, 0o644, &victim, b""), ("inside", file, 0o644, "", b"escaped")],
        &[("inside", hard, 0o644, &climbing, b"")],
        &[("door", link, 0o777, &outside, b""), ("door/.wh.victim", file, 0o644, "", b"")],
        // CVE-2021-32760: only the mode of a link's target is changed.
        &[("door", link, 0o777, &outside, b""), ("door", dir, 0o4777, "", b"")],
        &[("door", link, 0o4777, &victim, b"")],
        &[("door", link, 0o777, &victim, b""), ("inside", hard, 0o4777, "door", b"")],
    ];
    let modes = || [&target, &target.join("victim")].map(|p| std::fs::metadata(p).expect("there").mode());
    let before = modes();
    for entries in attempts {
        // Either rejected or unpacked below the layer's directory: both are fine.
        let result = import(&f, entries).await;
        assert_eq!(bytes(target.join("victim")), b"untouched", "{entries:?}: {result:?}");
        assert_eq!(std::fs::metadata(target.join("victim")).expect("victim").nlink(), 1, "{entries:?}");
        assert_eq!(std::fs::read_dir(&target).expect("target").count(), 1, "{entries:?}");
        assert_eq!(modes(), before, "{entries:?}");
    }
}

/// CVE-2021-41103: a user of the machine runs a setuid program of an image.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2021_41103_set_uid_programs_are_inaccessible() {
    let f = Fixture::with_busybox("suid").await;
    f.sandbox("p").await;
    f.start("p", f.spec("c", "cp /bin/busybox /own && chmod 4755 /own; sleep 1000")).await;
    for sub in ["images", "containers", "sandboxes"] {
        let mode = std::fs::metadata(f.root.join(sub)).expect("directory").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{sub} can be entered by others: {mode:o}");
    }
}

/// A hole in a sparse file uses no disk space, whatever its size. Its zeros must not fill the disk.
#[tokio::test(flavor = "multi_thread")]
async fn holes_of_sparse_files_take_no_space() {
    let f = Fixture::new("sparse").await;
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_path("huge").expect("path");
    header.set_entry_type(EntryType::GNUSparse);
    header.set_mode(0o644);
    header.set_size(512);
    let gnu = header.as_gnu_mut().expect("gnu");
    // The last 512 bytes of 64 MiB: sufficient for the test, and harmless if it fails.
    let size: u64 = 64 << 20;
    let number = |value: u64| format!("{value:011o}\0").into_bytes();
    gnu.sparse[0].offset.copy_from_slice(&number(size - 512));
    gnu.sparse[0].numbytes.copy_from_slice(&number(512));
    gnu.realsize.copy_from_slice(&number(size));
    header.set_cksum();
    builder.append(&header, &[b'x'; 512][..]).expect("append");
    let archive = f.root.join("sparse.tar");
    let layer = builder.into_inner().expect("tar");
    std::fs::write(&archive, docker_archive(&layer, "sparse:latest")).expect("write");
    let before = used(&f.root);
    f.runtime().import_archive(&archive).await.expect("import");
    let grown = used(&f.root) - before;
    assert!(grown < 4 << 20, "{grown} bytes more");
}

/// Returns the disk usage of a directory in bytes.
fn used(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).expect("read").flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => used(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(size).sum()
}
