use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::*;
use crate::image::layer::opaque::{is_opaque, opaque_xattr};

fn header(kind: EntryType, size: u64, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(7);
    header.set_gid(8);
    header.set_mtime(1_000_000);
    header
}

/// Writes the name without validation, because the library rejects malicious ones.
fn add(builder: &mut tar::Builder<Vec<u8>>, kind: EntryType, name: &str, link: &str, data: &[u8]) {
    let mode = if kind == EntryType::Directory { 0o750 } else { 0o4755 };
    let mut header = header(kind, data.len() as u64, mode);
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.as_mut_bytes()[157..157 + link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    builder.append(&header, data).expect("append");
}

fn build(entries: &[(EntryType, &str, &str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, link, data) in entries {
        add(&mut builder, *kind, name, link, data);
    }
    builder.into_inner().expect("tar")
}

fn unpacked(entries: &[(EntryType, &str, &str, &[u8])]) -> (tempfile::TempDir, io::Result<Unpacked>) {
    let dir = tempfile::tempdir().expect("tempdir");
    std::fs::create_dir(dir.path().join("layer")).expect("mkdir");
    let tar = build(entries);
    let result = unpack(&tar[..], &dir.path().join("layer"), LIMITS);
    if let Ok(unpacked) = &result {
        assert_eq!(unpacked.digest, crate::image::store::sha256_digest(&tar));
    }
    (dir, result)
}

const FILE: EntryType = EntryType::Regular;
const DIR: EntryType = EntryType::Directory;
const SYM: EntryType = EntryType::Symlink;
const HARD: EntryType = EntryType::Link;

#[test]
fn types_owners_modes_and_times_are_applied() {
    let (dir, result) = unpacked(&[
        (DIR, "./", "", b""),
        (DIR, "bin/", "", b""),
        (FILE, "bin/su", "", b"program"),
        (HARD, "bin/su2", "bin/su", b""),
        (SYM, "sbin", "/bin", b""),
        (FILE, "sbin/through", "", b"x"),
        (EntryType::Fifo, "pipe", "", b""),
        (EntryType::Char, "dev/null", "", b""),
    ]);
    let implied = result.expect("unpack").implied;
    assert_eq!(implied, BTreeSet::from(["".into(), "dev".into()]), "the entry of the root is ignored");
    let root = dir.path().join("layer");
    let meta = std::fs::metadata(root.join("bin/su")).expect("su");
    assert_eq!((meta.uid(), meta.gid(), meta.mtime(), meta.nlink()), (7, 8, 1_000_000, 2));
    assert_eq!(meta.permissions().mode() & 0o7777, 0o4755);
    assert_eq!(std::fs::metadata(root.join("bin")).expect("bin").mtime(), 1_000_000);
    assert!(root.join("bin/through").is_file(), "a link to / stays inside");
}

#[test]
fn whiteouts_are_converted_for_overlayfs() {
    let (dir, result) = unpacked(&[
        (DIR, "a/", "", b""),
        (FILE, "a/.wh.gone", "", b""),
        (FILE, "b/.wh..wh..opq", "", b""),
        (FILE, "b/new", "", b"1"),
    ]);
    result.expect("unpack");
    let root = dir.path().join("layer");
    let gone = std::fs::symlink_metadata(root.join("a/gone")).expect("gone");
    assert_eq!((gone.rdev(), gone.mode() & libc::S_IFMT), (0, libc::S_IFCHR));
    let mut value = [0; 4];
    let length = rustix::fs::getxattr(root.join("b"), opaque_xattr(), &mut value).expect("xattr");
    assert_eq!(&value[..length], b"y");
}

/// A whiteout only affects lower layers: entries of the same layer remain, whatever their order.
#[test]
fn whiteouts_do_not_affect_their_own_layer() {
    let first: &[(EntryType, &str, &str, &[u8])] =
        &[(FILE, ".wh.d", "", b""), (FILE, ".wh.f", "", b""), (FILE, ".wh..wh.plnk", "", b"")];
    let second: &[(EntryType, &str, &str, &[u8])] =
        &[(DIR, "d/", "", b""), (FILE, "d/x", "", b"1"), (FILE, "f", "", b"2")];
    for entries in [[first, second].concat(), [second, first].concat()] {
        let (dir, result) = unpacked(&entries);
        result.expect("unpack");
        let root = dir.path().join("layer");
        assert_eq!(std::fs::read(root.join("d/x")).expect("d/x"), b"1");
        assert_eq!(std::fs::read(root.join("f")).expect("f"), b"2");
        assert!(
            is_opaque(&File::open(root.join("d")).expect("d").into()).expect("xattr"),
            "hides the lower directory"
        );
        assert_eq!(std::fs::read_dir(&root).expect("read").count(), 2);
    }
}

#[test]
fn layers_above_a_limit_are_rejected() {
    let small = Limits { unpacked: 8192, apparent: 4000, members: 3, ..LIMITS };
    let file = |size: usize| build(&[(FILE, "f", "", &vec![0; size])]);
    let many =
        build(&[(FILE, "a", "", b""), (FILE, "b", "", b""), (FILE, "c", "", b""), (FILE, "d", "", b"")]);
    let mut sparse = header(EntryType::GNUSparse, 0, 0o644);
    sparse.as_gnu_mut().expect("gnu").realsize.copy_from_slice(b"77777777777\0");
    sparse.set_cksum();
    let bomb = |size: usize| zstd::stream::encode_all(&file(size)[..], 1).expect("zstd");
    for (what, archive, expected) in [
        ("small", file(3000), ""),
        ("a large file", file(5000), "files of more than 4000 bytes"),
        ("a file with a hole of 8 GB", sparse.as_bytes().to_vec(), "files of more than 4000 bytes"),
        ("many files", many, "more than 3 files"),
        ("a megabyte of zeros in some bytes", bomb(1 << 20), "layer is larger than 8192 bytes"),
        ("zeros behind the end", [file(1), vec![0; 9000]].concat(), "layer is larger than 8192 bytes"),
    ] {
        let dir = tempfile::tempdir().expect("tempdir");
        let result = unpack(&archive[..], dir.path(), small);
        let error = result.err().map(|e| e.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{what}: {error}");
    }
}

/// The agent keeps the paths of directories until the end of the layer: a small archive must not make it use
/// much memory.
#[test]
fn memory_for_directories_is_limited() {
    let limits = Limits { members: 20, paths: 1700, ..LIMITS };
    let again = vec![(DIR, "d/", "", &b""[..]); 20];
    let parents = |count: usize| "d/".repeat(count) + "f";
    let long =
        |path: &str| build(&[(EntryType::GNULongName, "long", "", path.as_bytes()), (FILE, "f", "", b"")]);
    let wide: Vec<String> = (0..12).map(|i| format!("{i}{}/", "d".repeat(80))).collect();
    let wide = |count: usize| {
        build(&wide[..count].iter().map(|name| (DIR, name.as_str(), "", &b""[..])).collect::<Vec<_>>())
    };
    for (what, archive, expected) in [
        ("one directory again and again", build(&again), ""),
        ("some parents", long(&parents(10)), ""),
        ("many parents", long(&parents(20)), "more than 20 files"),
        ("very many parents", long(&parents(256)), "path has more than 256 components"),
        ("some long names", wide(11), ""),
        ("more long names", wide(12), "paths of directories take more than 1700 bytes"),
    ] {
        let dir = tempfile::tempdir().expect("tempdir");
        let result = unpack(&archive[..], dir.path(), limits);
        let error = result.err().map(|e| e.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{what}: {error}");
    }
}

/// Holes do not occupy disk space.
#[test]
fn sparse_files_stay_sparse() {
    let mut header = header(EntryType::GNUSparse, 0, 0o644);
    header.as_mut_bytes()[..1].copy_from_slice(b"f");
    header.as_gnu_mut().expect("gnu").realsize.copy_from_slice(b"10000000000\0");
    header.set_cksum();
    let dir = tempfile::tempdir().expect("tempdir");
    unpack(&header.as_bytes()[..], dir.path(), LIMITS).expect("unpack");
    let file = std::fs::metadata(dir.path().join("f")).expect("f");
    assert_eq!((file.len(), file.blocks()), (1 << 30, 0));
}

/// IDs that mean "unchanged" to the kernel, and attributes that would control the overlay.
#[test]
fn invalid_owners_become_root_and_overlay_attributes_are_omitted() {
    let dir = tempfile::tempdir().expect("tempdir");
    let record = |key: &str, value: &str| {
        let rest = key.len() + value.len() + 3;
        let length = (rest..).find(|n| n.to_string().len() + rest == *n).expect("length");
        format!("{length} {key}={value}\n")
    };
    let with = |records: String| {
        let pax = build(&[(EntryType::XHeader, "pax", "", records.as_bytes())]);
        [&pax[..pax.len() - 1024], &build(&[(FILE, "f", "", b"")])].concat()
    };
    for bad in ["4294967295", "4294967296"] {
        unpack(&with(record("uid", bad))[..], dir.path(), LIMITS).expect(bad);
        assert_eq!(std::fs::metadata(dir.path().join("f")).expect("f").uid(), 0);
        std::fs::remove_file(dir.path().join("f")).expect("remove");
    }
    let names = ["user.mine", "user.overlay.opaque", "trusted.overlay.redirect", "security.other"];
    let records: String = names.iter().map(|name| record(&format!("SCHILY.xattr.{name}"), "y")).collect();
    unpack(&with(records)[..], dir.path(), LIMITS).expect("unpack");
    let mut value = [0; 8];
    for (i, name) in names.iter().enumerate() {
        let found = rustix::fs::getxattr(dir.path().join("f"), *name, &mut value);
        // Not every file system supports `user.*` attributes.
        assert!(if i == 0 { found != Err(rustix::io::Errno::NODATA) } else { found.is_err() }, "{name}");
    }
}

#[test]
fn hostile_archives_cannot_leave_the_layer() {
    for name in ["../evil", "a/../../evil", "/../evil"] {
        let (dir, result) = unpacked(&[(FILE, name, "", b"x")]);
        result.expect(name);
        assert!(dir.path().join("layer/evil").is_file() && !dir.path().join("evil").exists(), "{name}");
    }
    let (_dir, result) = unpacked(&[(HARD, "passwd", "../../etc/passwd", b"")]);
    assert!(result.is_err());
    let (dir, result) = unpacked(&[(SYM, "up", "../..", b""), (FILE, "up/evil", "", b"x")]);
    result.expect("unpack");
    assert!(dir.path().join("layer/evil").is_file() && !dir.path().join("evil").exists());
    let (dir, result) =
        unpacked(&[(SYM, "file", "/etc/hostname", b""), (FILE, "file", "", b"new"), (DIR, "file/", "", b"")]);
    result.expect("unpack");
    assert!(std::fs::symlink_metadata(dir.path().join("layer/file")).expect("file").is_dir());
    let (_dir, result) = unpacked(&[(SYM, "loop", "loop", b""), (FILE, "loop/x", "", b"1")]);
    assert!(result.is_err());
}

#[test]
fn the_compression_is_detected() {
    use std::io::Write;
    let tar = build(&[(FILE, "f", "", b"data")]);
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gz.write_all(&tar).expect("gzip");
    let gz = gz.finish().expect("gzip");
    let zst = zstd::stream::encode_all(&tar[..], 1).expect("zstd");
    // A skippable frame: magic number, length, and two bytes of data.
    let skippable = [&b"\x5e\x2a\x4d\x18\x02\0\0\0ab"[..], &zst[..]].concat();
    for stream in [&tar, &gz, &zst, &skippable] {
        let dir = tempfile::tempdir().expect("tempdir");
        let unpacked = unpack(&stream[..], dir.path(), LIMITS).expect("unpack");
        assert_eq!(unpacked.digest, crate::image::store::sha256_digest(&tar));
        assert_eq!(std::fs::read(dir.path().join("f")).expect("read"), b"data");
    }
    let dir = tempfile::tempdir().expect("tempdir");
    assert!(unpack(&gz[..gz.len() - 9], dir.path(), LIMITS).is_err(), "a cut stream is an error");
}

#[test]
fn a_part_of_the_disk_is_reserved() {
    let dir = tempfile::tempdir().expect("tempdir");
    check_disk_space(dir.path(), 0).expect("no bytes fit");
    let disk = rustix::fs::statvfs(dir.path()).expect("disk");
    let error = check_disk_space(dir.path(), disk.f_bavail * disk.f_frsize).expect_err("all free bytes");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}
