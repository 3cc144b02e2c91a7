//! Implied directories: a layer's archive contains `tmp/x`, but no entry for `tmp/`.
//!
//! In an overlay, the uppermost directory determines the attributes of the merged one, so that such a layer
//! would turn a world-writable `/tmp` into one for root only. The layer itself cannot be corrected, because
//! images with different lower layers share it. An affected image therefore gets an additional layer on top
//! that contains only those directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use super::opaque::is_opaque;

/// An unpacked layer and its implied directories.
pub struct Layer {
    /// Its directory.
    pub dir: PathBuf,
    /// Paths relative to `dir`; the empty path is `dir` itself.
    pub implied: BTreeSet<PathBuf>,
}

/// Attributes of a directory that are corrected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Attributes {
    mode: u32,
    uid: u32,
    gid: u32,
    mtime: i64,
}

/// Attributes of a directory that no layer describes.
const DEFAULT_ATTRIBUTES: Attributes = Attributes { mode: 0o755, uid: 0, gid: 0, mtime: 0 };

/// Directories to correct, with all their parents.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Correction(BTreeMap<PathBuf, Attributes>);

/// State of a path in one layer.
enum Found {
    Described(Attributes),
    Implied,
    /// The path is another type of file, or the layer hides the directory of lower layers.
    Hidden,
    Absent,
}

/// Returns the directories with wrong attributes after merging `layers`, uppermost first.
pub fn correction(layers: &[Layer]) -> io::Result<Correction> {
    let mut wrong = BTreeMap::new();
    for path in layers.iter().flat_map(|layer| &layer.implied).collect::<BTreeSet<_>>() {
        let (attributes, implied) = merged(layers, path)?;
        if implied && (Attributes { mtime: 0, ..attributes }) != DEFAULT_ATTRIBUTES {
            wrong.insert(path.clone(), attributes);
        }
    }
    for path in wrong.keys().cloned().collect::<Vec<_>>() {
        for above in path.ancestors().skip(1) {
            if !wrong.contains_key(above) {
                wrong.insert(above.to_owned(), merged(layers, above)?.0);
            }
        }
    }
    Ok(Correction(wrong))
}

/// Returns the attributes that a directory should have, and whether a layer above the one that describes it
/// implies it.
fn merged(layers: &[Layer], path: &Path) -> io::Result<(Attributes, bool)> {
    let mut implied = false;
    for layer in layers {
        match find(layer, path)? {
            Found::Described(attributes) => return Ok((attributes, implied)),
            Found::Implied => implied = true,
            Found::Hidden => break,
            Found::Absent => {}
        }
    }
    Ok((DEFAULT_ATTRIBUTES, implied))
}

fn find(layer: &Layer, path: &Path) -> io::Result<Found> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut dir: OwnedFd = rustix::fs::open(&layer.dir, flags, Mode::empty())?;
    let mut hides = false;
    for part in path.components() {
        hides |= is_opaque(&dir)?;
        dir = match rustix::fs::openat(&dir, part.as_os_str(), flags, Mode::empty()) {
            Ok(next) => next,
            Err(Errno::NOENT) => return Ok(if hides { Found::Hidden } else { Found::Absent }),
            Err(Errno::NOTDIR | Errno::LOOP) => return Ok(Found::Hidden),
            Err(e) => return Err(e.into()),
        };
    }
    if layer.implied.contains(path) {
        return Ok(Found::Implied);
    }
    let stat = rustix::fs::fstat(&dir)?;
    let mode = stat.st_mode & 0o7777;
    Ok(Found::Described(Attributes { mode, uid: stat.st_uid, gid: stat.st_gid, mtime: stat.st_mtime }))
}

impl Correction {
    /// Returns whether no correction is needed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a digest that identifies the additional layer. Stored images refer to it, so that all releases
    /// must compute it from the same text.
    pub fn digest(&self) -> String {
        let mut hash = Sha256::new();
        for (path, Attributes { mode, uid, gid, mtime }) in &self.0 {
            let text = format!("Look {{ mode: {mode}, uid: {uid}, gid: {gid}, mtime: {mtime} }}");
            hash.update(format!("{path:?} {text}\n"));
        }
        format!("sha256:{}", hex::encode(hash.finalize()))
    }

    /// Writes the additional layer to an empty directory.
    pub fn write(&self, into: &Path) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        for path in self.0.keys().filter(|path| !path.as_os_str().is_empty()) {
            std::fs::create_dir(into.join(path))?;
        }
        // Children first, because creating a directory changes the time of its parent.
        for (path, attributes) in self.0.iter().rev() {
            let dir = rustix::fs::open(into.join(path), flags, Mode::empty())?;
            rustix::fs::fchown(
                &dir,
                Some(Uid::from_raw(attributes.uid)),
                Some(Gid::from_raw(attributes.gid)),
            )?;
            rustix::fs::fchmod(&dir, Mode::from_raw_mode(attributes.mode))?;
            let time = Timespec { tv_sec: attributes.mtime, tv_nsec: 0 };
            rustix::fs::futimens(&dir, &Timestamps { last_access: time, last_modification: time })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    /// Creates a layer with directories (`path mode`) and files (`path`); all other parents are implied.
    fn layer(root: &Path, name: &str, content: &[(&str, u32)]) -> Layer {
        let dir = root.join(name);
        std::fs::create_dir(&dir).expect("mkdir");
        let mut implied = BTreeSet::from([PathBuf::new()]);
        for (path, mode) in content {
            let path = Path::new(path);
            let parents = path.ancestors().skip(1).filter(|p| !dir.join(p).exists());
            implied.extend(parents.map(Path::to_owned));
            std::fs::create_dir_all(dir.join(path.parent().expect("parent"))).expect("mkdir -p");
            if *mode == 0 {
                std::fs::write(dir.join(path), "").expect("write");
            } else {
                std::fs::create_dir(dir.join(path)).expect("mkdir");
                std::fs::set_permissions(dir.join(path), std::fs::Permissions::from_mode(*mode))
                    .expect("chmod");
            }
        }
        Layer { dir, implied }
    }

    #[test]
    fn the_digest_of_a_correction_is_stable() {
        let tmp = Attributes { mode: 0o1777, uid: 1, gid: 2, mtime: 3 };
        let directories = [(PathBuf::new(), DEFAULT_ATTRIBUTES), (PathBuf::from("tmp"), tmp)];
        assert_eq!(
            Correction(directories.into()).digest(),
            "sha256:c97639d752e0b2423154e650e3c3e58f796017afa6c11c7aec83286f7e39af1f"
        );
    }

    #[test]
    fn implied_directories_get_the_attributes_of_lower_layers() {
        let root = tempfile::tempdir().expect("tempdir");
        let make = |name: &str, content: &[(&str, u32)]| layer(root.path(), name, content);
        let base = make("base", &[("tmp", 0o1777), ("var", 0o755), ("var/tmp", 0o1777), ("home", 0o711)]);
        let implying = make("implying", &[("tmp/x", 0), ("var/tmp/y", 0)]);
        let plain = make("plain", &[("var/new", 0)]);
        let file = make("file", &[("tmp", 0)]);
        let modes = |layers: &[Layer]| {
            let correction = correction(layers).expect("correction");
            let modes = correction
                .0
                .iter()
                .map(|(path, attributes)| (path.to_str().expect("path").to_owned(), attributes.mode));
            (modes.collect::<Vec<_>>(), correction)
        };
        let expected = [("", 0o755), ("tmp", 0o1777), ("var", 0o755), ("var/tmp", 0o1777)];
        let expected = expected.map(|(path, mode)| (path.to_owned(), mode)).to_vec();
        let layers = [plain, implying, base];
        let (found, correction) = modes(&layers);
        assert_eq!(found, expected);
        let [plain, implying, base] = layers;
        let out = root.path().join("out");
        std::fs::create_dir(&out).expect("mkdir");
        correction.write(&out).expect("write");
        let made = std::fs::metadata(out.join("var/tmp")).expect("made");
        assert_eq!((made.mode() & 0o7777, made.mtime()), (0o1777, mtime(&base, "var/tmp")));
        let layers = [implying, file, base];
        let names: Vec<String> = modes(&layers).0.into_iter().map(|(path, _)| path).collect();
        assert_eq!(names, ["", "var", "var/tmp"], "a file between them hides the lower directory");
        assert!(modes(&[plain]).1.is_empty(), "no layer describes it");
    }

    fn mtime(layer: &Layer, path: &str) -> i64 {
        std::fs::metadata(layer.dir.join(path)).expect("metadata").mtime()
    }
}
