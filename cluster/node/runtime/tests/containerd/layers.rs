//! Generates layers. Docker, BuildKit and buildah list each directory; ko, Bazel and Nix often omit parents, and write through links.

use super::dice::Dice;
use super::tar_writer::{Dialect, Entry};

/// `cap_net_bind_service=ep`.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
/// `u::rw,u:1000:r,g::r,m::r,o::-`.
const ACCESS_LIST: &[u8] =
    b"\x02\0\0\0\x01\0\x06\0\xff\xff\xff\xff\x02\0\x04\0\xe8\x03\0\0\x04\0\x04\0\xff\xff\xff\xff\
    \x10\0\x04\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";

/// Returns the tar stream of a layer. The first one of an image is unique to its seed.
pub fn generate(dice: &mut Dice, is_first: bool) -> Vec<u8> {
    if !is_first && dice.habit("empty layer", 12) {
        return vec![0; dice.pick(&[0, 1024, 10240])];
    }
    let mut layer = Layer { has_parents: !dice.habit("implied parents", 3), entries: Vec::new(), dice };
    if layer.dice.habit("entry of the root", 4) {
        layer.add(b'5', ".");
    }
    if layer.dice.habit("files through a link", 6) {
        layer.add(b'2', "lib").link = layer.dice.pick(&["usr/lib", "/usr/lib", "../usr/./lib/"]).into();
        layer.add(b'0', "lib/through");
    }
    for _ in 0..=layer.dice.below(10) {
        layer.change(is_first);
    }
    // A layer that compresses badly, so that a download can break in its middle.
    let noise: Vec<u8> = (0..layer.dice.pick(&[9, 512, 3000])).map(|_| layer.dice.below(256) as u8).collect();
    layer.add(b'0', "noise").data = noise;
    Dialect::new(layer.dice).write(&layer.entries)
}

struct Layer<'d> {
    dice: &'d mut Dice,
    has_parents: bool,
    entries: Vec<Entry>,
}

impl Layer<'_> {
    fn has(&self, path: &str) -> bool {
        self.entries.iter().any(|entry| entry.path == path)
    }

    fn change(&mut self, is_first: bool) {
        let long = format!("nix/store/{}", "0123456789".repeat(11));
        let dir = self.dice.pick(&["app", "etc", "usr/lib", "var/tmp", "srv/caf\u{e9} au lait", &long]);
        let name = self.dice.pick(&["a", "b", "c", ".hidden", "back\\slash", &long[10..]]);
        let path = format!("{dir}/{name}");
        let whiteout = format!("{dir}/.wh.{name}");
        // containerd would give the time of a directory to the file that replaces it.
        let is_directory = self.entries.iter().any(|entry| entry.path == path && entry.kind == b'5');
        if is_directory || self.has(&whiteout) || (self.has(&path) && !self.dice.habit("repeated entry", 2)) {
            return;
        }
        for parent in dir.match_indices('/').map(|(at, _)| &dir[..at]).chain([dir]) {
            if self.has_parents && !self.has(parent) {
                self.add(b'5', parent);
            }
        }
        let is_other_file =
            |entry: &&Entry| entry.kind == b'0' && entry.path != path && !entry.path.contains(".wh.");
        let target = self.entries.iter().rfind(is_other_file).cloned();
        let target =
            target.filter(|target| self.entries.iter().filter(|e| e.path == target.path).count() == 1);
        match (self.dice.below(12), target) {
            (0 | 1, _) if !is_first && !self.has(&path) => {
                self.entries.push(Entry::new(b'0', &whiteout, b""))
            }
            (2, _) if !is_first => self.entries.push(Entry::new(b'0', &format!("{dir}/.wh..wh..opq"), b"")),
            (3, _) => self.add(b'2', &path).link = self.dice.pick(&["a", "/none", "../../..", &long]).into(),
            (4 | 5, Some(target)) => self.hard_link(path, target),
            (6, _) => {
                let kind = self.dice.pick(b"3465");
                self.add(kind, &path);
            }
            (7, _) => drop(self.add(b'5', dir)),
            _ => self.file(&path),
        }
    }

    fn hard_link(&mut self, path: String, target: Entry) {
        let link = target.path.clone();
        match self.dice.habit("hard link with another header", 3) {
            true => self.add(b'1', &path).link = link,
            false => self.entries.push(Entry { kind: b'1', path, link, data: Vec::new(), ..target }),
        }
    }

    fn file(&mut self, path: &str) {
        let data = path.repeat(self.dice.below(3)).into();
        let records: Vec<(&str, &[u8])> = match self.dice.below(12) {
            0 => vec![("SCHILY.xattr.security.capability", CAPABILITY)],
            1 => vec![("SCHILY.xattr.user.note", b"two\nlines"), ("SCHILY.xattr.user.empty", b"")],
            2 => vec![("SCHILY.xattr.com.apple.provenance", b"\x01\0"), ("LIBARCHIVE.creationtime", b"1")],
            3 => vec![("SCHILY.xattr.system.posix_acl_access", ACCESS_LIST)],
            4 => vec![("mtime", b"1700000000.123456789012"), ("atime", b"1.5")],
            _ => Vec::new(),
        };
        let entry = self.add(b'0', path);
        entry.data = data;
        entry.records = records.into_iter().map(|(key, value)| (key, value.into())).collect();
    }

    fn add(&mut self, kind: u8, path: &str) -> &mut Entry {
        let dice = &mut self.dice;
        let modes: &[i64] = if kind == b'5' {
            &[0o755, 0o755, 0o700, 0o1777, 0o555]
        } else {
            &[0o644, 0o755, 0o4755, 0o444, 0]
        };
        let owners =
            [(0, 0), (0, 0), (0, 0), (1000, 1000), (65532, 0), (1_000_660_000, 3_000_000_000), (-2, -2)];
        let mtime = dice.pick(&[0, 1, 946_684_800, 1_700_000_000, -62_135_596_800, 1 << 34]);
        self.entries.push(Entry {
            mode: dice.pick(modes),
            owner: dice.pick(&owners),
            mtime,
            ..Entry::new(kind, path, b"")
        });
        self.entries.last_mut().expect("just added")
    }
}
