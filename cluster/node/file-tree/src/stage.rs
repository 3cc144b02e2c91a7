//! The writing side of a pass.
//!
//! A stage contains the tree, the index, and the pool: a hard link to each file of the tree, named after the identity of
//! its source. Through the pool, hard links need no memory, and renamed files and directories keep their data.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FlockOperation;

use super::content::{self, BLOCK_BYTES};
use super::control::{Control, Meter, Progress};
use super::index::Index;
use super::inode::{Attributes, Inode, Kind, invalid, named, remove};
use super::names::Names;
use super::source::{Entry, Pass};
use super::walk::check_depth;

pub(super) const TREE: &str = "data";
const POOL: &str = "pool";
pub(super) const INDEX: &str = "index";

/// Result of a pass. That of an exact pass keeps other passes waiting while it exists.
#[derive(Debug)]
pub struct Mirrored {
    pub progress: Progress,
    exact: Option<LockedDir>,
}

impl Mirrored {
    /// Returns the path of the complete and synced tree, which is in the stage and may be renamed. The source may change
    /// meanwhile. Fails after a live pass.
    pub fn finish(self) -> io::Result<PathBuf> {
        let dir = self.exact.ok_or_else(|| invalid("a mirror is complete only after an exact pass"))?;
        // Without the pool, a late pass cannot reach the files of the renamed tree.
        remove(&dir.path.join(POOL))?;
        dir.sync()?;
        Ok(dir.path.join(TREE))
    }
}

#[derive(Debug)]
struct LockedDir {
    path: PathBuf,
    /// A sync reports the write errors that have occurred since this was opened.
    lock: File,
}

impl LockedDir {
    fn sync(&self) -> io::Result<()> {
        let synced = rustix::fs::syncfs(&self.lock);
        if synced.is_err() {
            // The cache may have data that the disk lacks, which the next pass would find equal to the source.
            [POOL, TREE].iter().try_for_each(|name| remove(&self.path.join(name)))?;
        }
        Ok(synced?)
    }
}

pub(super) struct Stage {
    /// Set if a local copy is cheaper than data from the source.
    pub reuses_replaced: bool,
    dir: LockedDir,
    pool: Inode,
    index: Index,
    /// Directories from the root to the latest entry.
    open: Vec<Level>,
}

/// A directory whose present names are being merged with those of the source.
struct Level {
    names: Names,
    latest: OsString,
    attributes: Attributes,
}

impl Stage {
    /// Opens or creates a stage, and waits until no other pass uses it. `root` describes the root of the source.
    pub fn open(path: &Path, root: Attributes, meter: &Meter<'_>) -> io::Result<Stage> {
        meter.check()?;
        let lock = ensure_dir(path)?.reader()?;
        meter.wait_for(|| Ok(rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive)?))?;
        // Files in the pool lack the protection of their directories.
        lock.set_permissions(Permissions::from_mode(0o700))?;
        let was_interrupted = !path.join(INDEX).try_exists()?;
        let mut stage = Stage {
            reuses_replaced: false,
            dir: LockedDir { path: path.to_owned(), lock },
            index: Index::take(&path.join(INDEX))?,
            pool: ensure_dir(&path.join(POOL))?,
            open: Vec::new(),
        };
        if was_interrupted {
            stage.remove_unlinked(meter)?;
        }
        stage.enter(ensure_dir(&path.join(TREE))?, root);
        Ok(stage)
    }

    /// Adds the next entry of the source to the tree. If it returns a regular file, the caller updates its content and then
    /// its attributes, or fails the pass.
    pub fn place(&mut self, entry: &Entry, meter: &mut Meter<'_>) -> io::Result<Option<Inode>> {
        let parent = self.advance_to(entry, meter)?;
        let placed = match entry.kind {
            Kind::Directory => self.place_directory(&parent, entry, meter).map(|()| None),
            _ => self.place_file(&parent, entry, meter),
        };
        let outdated = placed.map_err(|error| named(&entry.name, error))?;
        meter.advance(1, if outdated.is_some() { 0 } else { entry.size })?;
        Ok(outdated)
    }

    /// Completes everything before `entry`, and returns its directory.
    fn advance_to(&mut self, entry: &Entry, meter: &Meter<'_>) -> io::Result<Arc<Inode>> {
        self.leave(entry.depth.saturating_add(1), meter)?;
        let level = self.open.get_mut(entry.depth).filter(|level| level.latest < entry.name);
        let level = level.ok_or_else(|| invalid("the source lists its files out of order"))?;
        level.latest.clone_from(&entry.name);
        level.remove_before(Some(entry.name.as_os_str()), meter)?;
        Ok(level.names.dir.clone())
    }

    fn place_directory(&mut self, parent: &Inode, entry: &Entry, meter: &Meter<'_>) -> io::Result<()> {
        check_depth(self.open.len())?;
        let dir = match parent.child(&entry.name)? {
            Some(dir) if dir.metadata.is_dir() => dir,
            _ => replace(&parent.join(&entry.name)?, &entry.kind, meter)?,
        };
        self.enter(dir, entry.attributes.clone());
        Ok(())
    }

    fn place_file(&mut self, parent: &Inode, entry: &Entry, meter: &Meter<'_>) -> io::Result<Option<Inode>> {
        let present = parent.child(&entry.name)?;
        let id = OsString::from(format!("{:x}-{:x}", entry.id.device, entry.id.inode));
        let (file, is_current) = match self.pool.child(&id)? {
            Some(file) if file.kind()? == entry.kind => (file, self.index.contains(entry.id, entry.stamp)),
            _ => (replace(&self.pool.join(&id)?, &entry.kind, meter)?, false),
        };
        if present.as_ref().is_none_or(|present| present.metadata.ino() != file.metadata.ino()) {
            meter.check_room(0, 0)?;
            if self.reuses_replaced
                && !is_current
                && let Some(present) = present
            {
                reuse(&present, &file, entry, meter)?;
            }
            let path = parent.join(&entry.name)?;
            remove(&path)?;
            file.link(&path)?;
        }
        if is_current {
            return Ok(None);
        }
        self.index.insert(entry.id, entry.stamp);
        if entry.kind == Kind::File {
            return Ok(Some(file));
        }
        file.set_attributes(&entry.attributes).map(|()| None)
    }

    fn enter(&mut self, dir: Inode, attributes: Attributes) {
        let names = Names::new(Arc::new(dir), self.open.last().map(|parent| &parent.names));
        self.open.push(Level { names, latest: OsString::new(), attributes });
    }

    /// Completes directories until at most `levels` are open.
    fn leave(&mut self, levels: usize, meter: &Meter<'_>) -> io::Result<()> {
        while self.open.len() > levels
            && let Some(mut level) = self.open.pop()
        {
            level.remove_before(None, meter)?;
            level.names.dir.set_attributes(&level.attributes)?;
        }
        Ok(())
    }

    /// Ends a pass that has placed all entries. An exact pass leaves the slow steps to [`Mirrored::finish`].
    pub fn close(mut self, pass: Pass, meter: &Meter<'_>) -> io::Result<Mirrored> {
        self.leave(0, meter)?;
        if pass == Pass::Live {
            self.remove_unlinked(meter)?;
            self.dir.sync()?;
        }
        self.index.save(&self.dir.path.join(INDEX))?;
        Ok(Mirrored { progress: meter.progress, exact: (pass == Pass::Exact).then_some(self.dir) })
    }

    /// Frees the space of files that are only in the pool.
    fn remove_unlinked(&self, meter: &Meter<'_>) -> io::Result<()> {
        for file in fs::read_dir(self.dir.path.join(POOL))? {
            let file = file?;
            meter.check()?;
            if file.metadata()?.nlink() == 1 {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    }
}

impl Level {
    /// Removes the names that the source has skipped on its way to `next`, or to the end of the directory.
    fn remove_before(&mut self, next: Option<&OsStr>, meter: &Meter<'_>) -> io::Result<()> {
        while let Some(name) = self.names.next_up_to(next)?
            && Some(name.as_os_str()) != next
        {
            meter.check()?;
            remove(&self.names.dir.join(&name)?)?;
        }
        Ok(())
    }
}

fn ensure_dir(path: &Path) -> io::Result<Inode> {
    match Inode::create(path, &Kind::Directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Inode::open(path),
        other => other,
    }
}

fn replace(path: &Path, kind: &Kind, meter: &Meter<'_>) -> io::Result<Inode> {
    meter.check_room(0, 1)?;
    remove(path)?;
    Inode::create(path, kind)
}

/// Fills a new, large file from the one that it replaces: many programs save a change by renaming a changed copy.
fn reuse(old: &Inode, new: &Inode, entry: &Entry, meter: &Meter<'_>) -> io::Result<()> {
    let size = old.metadata.len().min(entry.size);
    if !old.metadata.is_file() || size <= BLOCK_BYTES as u64 || new.metadata.len() > 0 {
        return Ok(());
    }
    let check = |_| meter.check();
    let mut uncounted = Meter::new(Control { check: &check, has_room: meter.control.has_room });
    content::copy(&old.reader()?, &new.writer()?, size, &mut uncounted)
}
