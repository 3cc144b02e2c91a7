//! Describes the files of a mounted image.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::support::sha256;

/// Returns a text for each path below `root`: type, mode, owner, attributes, and for files time, content and first hard link.
pub fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let mut directories = vec![root.to_owned()];
    while let Some(dir) = directories.pop() {
        for entry in dir.read_dir().expect("a directory") {
            let path = entry.expect("an entry").path();
            let meta = match path.symlink_metadata() {
                // overlayfs lists the whiteouts of a directory that only one layer has.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                meta => meta.expect("metadata"),
            };
            directories.extend(meta.is_dir().then(|| path.clone()));
            all.insert(path, meta);
        }
    }
    let relative = |path: &Path| path.strip_prefix(root).expect("below the root").to_owned();
    let mut first_names = BTreeMap::new();
    let mut texts = BTreeMap::new();
    for (path, meta) in &all {
        let mut text = format!("{:o} {}:{} {}", meta.mode(), meta.uid(), meta.gid(), attributes(path));
        if !meta.is_dir() {
            let content = meta.is_file().then(|| sha256(&std::fs::read(path).expect("a file")));
            let first = first_names.entry((meta.dev(), meta.ino())).or_insert_with(|| relative(path));
            let target = path.read_link().ok();
            text += &format!(
                " {}.{} {} {content:?} {target:?} {first:?}",
                meta.mtime(),
                meta.mtime_nsec(),
                meta.rdev()
            );
        }
        texts.insert(relative(path), text);
    }
    texts
}

fn attributes(path: &Path) -> String {
    let mut buffer = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut buffer).expect("attributes");
    let names = String::from_utf8_lossy(&buffer[..length]).into_owned();
    let mut value =
        |name| rustix::fs::lgetxattr(path, name, &mut buffer).map(|length| hex::encode(&buffer[..length]));
    let names = names.split_terminator('\0').filter(|name| *name != "security.selinux");
    format!("{:?}", BTreeMap::from_iter(names.map(|name| (name, value(name)))))
}
