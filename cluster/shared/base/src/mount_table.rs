//! The mount table of a process (proc_pid_mountinfo(5)). Its paths need not be UTF-8.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The table of this process.
pub const SELF: &str = "/proc/self/mountinfo";

/// A line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// `MAJOR:MINOR` of the file system.
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Options of this mount, with commas.
    pub options: String,
    /// Such as `shared:1` and `master:2`.
    pub propagation: Vec<String>,
    pub fs_type: String,
    pub source: PathBuf,
    /// Options of the file system, with commas. All its mounts share them.
    pub fs_options: String,
}

/// Reads a table, such as [`SELF`]. The mounts are in their order: a later one covers earlier ones at its mount point.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(path)?))
}

/// Parses the contents of a table.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    // The first two fields are the IDs of the mount and of its parent.
    let mut fields = line.split(|byte| *byte == b' ').skip(2);
    Some(Mount {
        device: text(fields.next()?),
        root: path(fields.next()?),
        point: path(fields.next()?),
        options: text(fields.next()?),
        propagation: fields.by_ref().take_while(|field| *field != b"-").map(text).collect(),
        fs_type: text(fields.next()?),
        source: path(fields.next()?),
        fs_options: text(fields.next()?),
    })
}

fn text(field: &[u8]) -> String {
    String::from_utf8_lossy(field).into_owned()
}

/// Decodes a path, in which the kernel writes white space and backslashes as octal escapes.
fn path(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        let (byte, rest) = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes).into(),
        };
        bytes.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_keep_all_their_bytes() {
        let table = b"36 35 8:1 /a\\134040 /m\\040-\\040\\011\\012\r\xfc ro shared:1 master:2 - ext4 /dev/\\043 rw,a\n\
            37 35 0:9 / /empty rw - tmpfs  rw\n";
        let [first, second] = &parse(table)[..] else { panic!("the table has two mounts") };
        let expected = Mount {
            device: "8:1".into(),
            root: r"/a\040".into(),
            point: OsString::from_vec(b"/m - \t\n\r\xfc".to_vec()).into(),
            options: "ro".into(),
            propagation: vec!["shared:1".into(), "master:2".into()],
            fs_type: "ext4".into(),
            source: "/dev/#".into(),
            fs_options: "rw,a".into(),
        };
        assert_eq!(*first, expected);
        assert_eq!((second.source.as_path(), second.fs_options.as_str()), (Path::new(""), "rw"));
    }

    #[test]
    fn no_line_of_the_kernel_is_lost() {
        let table = std::fs::read(SELF).unwrap();
        assert_eq!(parse(&table).len(), table.iter().filter(|byte| **byte == b'\n').count());
    }
}
