use std::io::Write;

use super::*;

/// Encodes a member: header, data, padding.
fn member(kind: u8, name: &str, data: &[u8], change: impl Fn(&mut Header)) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.set_entry_type(EntryType::new(kind));
    header.set_mode(0o644);
    header.set_size(data.len() as u64);
    header.set_uid(1);
    header.set_gid(2);
    header.set_mtime(3);
    change(&mut header);
    header.set_cksum();
    let mut bytes = header.as_bytes().to_vec();
    bytes.extend(data);
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

fn pax(records: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (key, value) in records {
        let rest = key.len() + value.len() + 3;
        let length = (rest..).find(|n| n.to_string().len() + rest == *n).expect("length");
        write!(bytes, "{length} {key}=").expect("write");
        bytes.extend(*value);
        bytes.push(b'\n');
    }
    member(b'x', "pax", &bytes, |_| {})
}

/// Reads the only file of an archive, with holes filled, or returns the error.
fn read(archive: &[u8]) -> io::Result<(Member, Vec<u8>)> {
    let mut tarball = Tarball::new(archive);
    let member = tarball.next_member()?.ok_or_else(|| invalid("empty"))?;
    let mut file = vec![0; member.size as usize];
    for (offset, length) in &member.segments {
        tarball.read_exact(&mut file[*offset as usize..(*offset + *length) as usize])?;
    }
    assert_eq!(tarball.next_member()?, None);
    Ok((member, file))
}

#[test]
fn extended_headers_replace_the_fields_of_the_header() {
    let long = "d/".repeat(200) + "f";
    let raw: &[u8] = b"\x01\n=\n\x00";
    let with_pax = pax(&[
        ("path", long.as_bytes()),
        ("uid", b"3000000000"),
        ("mtime", b"-1.25"),
        ("SCHILY.xattr.security.capability", raw),
    ]);
    let (found, _) = read(&[with_pax, member(b'0', "short", b"x", |_| {})].concat()).expect("pax");
    assert_eq!(found.path, long.as_bytes());
    assert_eq!((found.uid, found.gid, found.mtime), (3_000_000_000, 2, (-2, 750_000_000)));
    assert_eq!(found.xattrs, [(b"security.capability".to_vec(), raw.to_vec())], "line ends are kept");
    let gnu = [
        member(b'L', "././@LongLink", format!("{long}\0").as_bytes(), |_| {}),
        member(b'K', "././@LongLink", b"target\0", |_| {}),
        member(b'2', "short", b"", |_| {}),
    ];
    let (found, _) = read(&gnu.concat()).expect("gnu");
    assert_eq!((found.path.as_slice(), found.link.as_slice()), (long.as_bytes(), &b"target"[..]));
    let old = member(b'0', "dir/", b"", |h| h.as_old_mut().linkflag = [0]);
    assert_eq!(read(&old).expect("old").0.kind, EntryType::Directory);
    let sized = [member(b'5', "dir", b"", |h| h.set_size(4096)), member(b'0', "f", b"", |_| {})].concat();
    let mut tarball = Tarball::new(&sized[..]);
    assert_eq!(tarball.next_member().expect("dir").expect("dir").size, 0);
    assert_eq!(tarball.next_member().expect("file").expect("file").path, b"f", "a directory has no data");
}

/// Output of GNU tar for a file with data at 0 and 8192 and a hole at the end, in its four sparse formats.
#[test]
fn sparse_files_of_all_formats_are_read() {
    let first = [b'a'; 512];
    let second = [b'b'; 100];
    let data = [&first[..], &second].concat();
    let mut expected = vec![0; 10_000];
    expected[..512].copy_from_slice(&first);
    expected[8192..8292].copy_from_slice(&second);
    let old = member(b'S', "f", &data, |header| {
        let gnu = header.as_gnu_mut().expect("gnu");
        for (sparse, (offset, length)) in gnu.sparse.iter_mut().zip([(0, 512), (8192, 100), (10_000, 0)]) {
            sparse.offset.copy_from_slice(format!("{offset:011o}\0").as_bytes());
            sparse.numbytes.copy_from_slice(format!("{length:011o}\0").as_bytes());
        }
        gnu.realsize.copy_from_slice(format!("{:011o}\0", 10_000).as_bytes());
    });
    let v00 = pax(&[
        ("GNU.sparse.size", b"10000"),
        ("GNU.sparse.numblocks", b"2"),
        ("GNU.sparse.offset", b"0"),
        ("GNU.sparse.numbytes", b"512"),
        ("GNU.sparse.offset", b"8192"),
        ("GNU.sparse.numbytes", b"100"),
    ]);
    let v01 = pax(&[
        ("GNU.sparse.size", b"10000"),
        ("GNU.sparse.name", b"f"),
        ("GNU.sparse.map", b"0,512,8192,100"),
    ]);
    let v10 = pax(&[
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.minor", b"0"),
        ("GNU.sparse.name", b"f"),
        ("GNU.sparse.realsize", b"10000"),
    ]);
    let mut mapped = b"2\n0\n512\n8192\n100\n".to_vec();
    mapped.resize(512, 0);
    mapped.extend(&data);
    let plain = |name: &str| member(b'0', name, &data, |_| {});
    for (form, archive) in [
        ("old", old),
        ("0.0", [v00, plain("f")].concat()),
        ("0.1", [v01, plain("GNUSparseFile.0/f")].concat()),
        ("1.0", [v10, member(b'0', "GNUSparseFile.0/f", &mapped, |_| {})].concat()),
    ] {
        let (found, file) = read(&archive).expect(form);
        assert_eq!(found.path, b"f", "{form}");
        assert!(file == expected, "{form}");
    }
}

#[test]
fn damaged_archives_are_rejected() {
    let file = member(b'0', "f", b"1", |_| {});
    let sparse = |map: &[u8], size: &[u8]| {
        [pax(&[("GNU.sparse.size", size), ("GNU.sparse.map", map)]), file.clone()].concat()
    };
    let huge = |kind: u8| member(kind, "n", b"", |h| h.set_size(1 << 40));
    let mut wrong_sum = file.clone();
    wrong_sum[0] ^= 1;
    for (what, archive, expected) in [
        ("a name of a terabyte", huge(b'L'), "larger than 1048576 bytes"),
        ("a header of a terabyte", huge(b'x'), "larger than 1048576 bytes"),
        ("a cut file", file[..512].to_vec(), "in the middle of a file"),
        ("a cut header", file[..100].to_vec(), "in the middle of a header"),
        ("nothing after a name", member(b'L', "n", b"x", |_| {}), "after an extended header"),
        ("damage", wrong_sum, "checksum"),
        ("a record longer than its header", member(b'x', "p", b"99 a=b\n", |_| {}), "damaged"),
        ("an invalid size", [pax(&[("size", b"-1")]), file.clone()].concat(), "size is damaged"),
        ("segments after the end", sparse(b"5,1", b"3"), "damaged"),
        ("segments that overlap", sparse(b"5,1,0,0,5,1", b"9"), "damaged"),
        ("segments without data", sparse(b"0,1,7,1", b"9"), "damaged"),
        ("segments beyond the largest number", sparse(b"18446744073709551615,1", b"9"), "damaged"),
    ] {
        let error = read(&archive).expect_err(what).to_string();
        assert!(error.contains(expected), "{what}: {error}");
    }
}

#[test]
fn the_earliest_times_are_parsed() {
    assert_eq!(time(b"-9223372036854775807.5"), Some((i64::MIN, 500_000_000)));
    assert_eq!(time(b"-9223372036854775808.5"), None);
}
