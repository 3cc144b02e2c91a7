//! Replaces a file in one step: readers see the old content or the new one, even if the writer is killed.
//!
//! The content goes to `NAME.new` in the same directory, which is then renamed. A killed process leaves that file behind
//! until the next write, so code that lists the directory must skip it. A path must have one writer at a time.
//! All functions block.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

/// State of the file after a power failure or a crash of the kernel, from the cheapest to the safest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file may well be empty. For state that ends with the boot, such as that of processes.
    UntilReboot,
    /// Most file systems keep the old or the new content, but readers must accept a damaged file. Nothing is synced.
    BestEffort,
    /// The file has the old or the new content. The file is synced, but not its directory.
    OldOrNew,
    /// The file has the new content. The file and its directory are synced.
    Durable,
}

/// Permissions of the file. They apply before its first byte is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// 0666, less the umask.
    Ordinary,
    /// 0600.
    Private,
    /// 0755, regardless of the umask.
    Executable,
}

/// Creates or replaces the file at `path`. Its directory must exist.
///
/// # Errors
/// See [`StagedFile::commit`].
pub fn write(
    path: &Path,
    content: impl AsRef<[u8]>,
    mode: FileMode,
    durability: Durability,
) -> io::Result<()> {
    let staged = StagedFile::create(path, mode)?;
    staged.file().write_all(content.as_ref())?;
    staged.commit(durability)
}

/// Creates the missing directories above `path`, and syncs their entries. A file is only as durable as its directory.
pub fn create_parents(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
    for dir in missing.into_iter().rev() {
        fs::create_dir_all(dir)?;
        sync_parent(dir)?;
    }
    Ok(())
}

/// A file that is written piece by piece under a temporary name. Dropping it before the commit removes it.
pub struct StagedFile {
    file: File,
    temporary: TemporaryPath,
    path: PathBuf,
}

impl StagedFile {
    /// Begins the next content of `path`.
    pub fn create(path: &Path, mode: FileMode) -> io::Result<Self> {
        Self::with_temporary_path(path, &path.with_added_extension("new"), mode)
    }

    /// Like [`Self::create`], for a directory whose readers expect another temporary name.
    pub fn with_temporary_path(path: &Path, temporary: &Path, mode: FileMode) -> io::Result<Self> {
        let file = match mode {
            FileMode::Ordinary => File::create(temporary)?,
            FileMode::Private | FileMode::Executable => create_private(temporary)?,
        };
        let temporary = TemporaryPath { path: temporary.to_owned(), exists: true };
        if mode == FileMode::Executable {
            file.set_permissions(Permissions::from_mode(0o755))?;
        }
        Ok(Self { file, temporary, path: path.to_owned() })
    }

    /// Returns the file to write to. A buffer around it must be flushed before the commit.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the path at which the content can be verified before the commit.
    pub fn temporary_path(&self) -> &Path {
        &self.temporary.path
    }

    /// Gives the file its name.
    ///
    /// # Errors
    /// After an error, the file is complete, but may have the old or the new content.
    pub fn commit(self, durability: Durability) -> io::Result<()> {
        let Self { file, mut temporary, path } = self;
        if matches!(durability, Durability::OldOrNew | Durability::Durable) {
            file.sync_all()?;
        }
        // A program cannot be executed while it is open for writing.
        drop(file);
        match durability {
            Durability::UntilReboot => exchange_and_remove(&temporary.path, &path)?,
            _ => fs::rename(&temporary.path, &path)?,
        }
        temporary.exists = false;
        if durability == Durability::Durable {
            sync_parent(&path)?;
        }
        Ok(())
    }
}

/// Removes an unfinished file when dropped.
struct TemporaryPath {
    path: PathBuf,
    exists: bool,
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        if self.exists {
            // The caller reports the error that has ended the write.
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Never reuses an existing file: it could be a link, or be readable by other users.
fn create_private(path: &Path) -> io::Result<File> {
    let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
    match create() {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            create()
        }
        created => created,
    }
}

/// Exchanges a file with another one, which is then removed. Renaming one over the other would make some file
/// systems write the content to disk first, which takes a millisecond.
fn exchange_and_remove(new: &Path, old: &Path) -> io::Result<()> {
    match renameat_with(CWD, new, CWD, old, RenameFlags::EXCHANGE) {
        Ok(()) => fs::remove_file(new),
        // The old file does not exist, or the file system does not support the exchange.
        Err(_) => fs::rename(new, old),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    match File::open(parent.unwrap_or(Path::new("."))).and_then(|dir| dir.sync_all()) {
        // A drop directory can be written but not opened.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            rustix::fs::sync();
            Ok(())
        }
        // Some network file systems have no such operation for directories, and return EINVAL.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::Durability::*;
    use super::*;

    fn mode_of(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn every_durability_creates_and_replaces_one_file() {
        for durability in [UntilReboot, BestEffort, OldOrNew, Durable] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("a/b/file");
            create_parents(&path).unwrap();
            fs::write(dir.path().join("a/b/file.new"), "left by a killed process").unwrap();
            for content in ["the first", "next"] {
                write(&path, content, FileMode::Ordinary, durability).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), content);
                assert_eq!(fs::read_dir(dir.path().join("a/b")).unwrap().count(), 1);
            }
        }
    }

    #[test]
    fn unfinished_and_failed_writes_leave_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        let staged = StagedFile::create(&path, FileMode::Ordinary).unwrap();
        staged.file().write_all(b"new").unwrap();
        drop(staged);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        let occupied = dir.path().join("directory");
        fs::create_dir(&occupied).unwrap();
        write(&occupied, "new", FileMode::Ordinary, Durable).unwrap_err();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn the_mode_applies_from_the_start_despite_a_leftover_link() {
        for (mode, expected) in [(FileMode::Private, 0o600), (FileMode::Executable, 0o755)] {
            let dir = tempfile::tempdir().unwrap();
            let other = dir.path().join("other");
            fs::write(&other, "other").unwrap();
            std::os::unix::fs::symlink(&other, dir.path().join("ca.key.new")).unwrap();
            let path = dir.path().join("ca.key");
            let staged = StagedFile::create(&path, mode).unwrap();
            assert_eq!(mode_of(staged.temporary_path()), expected);
            staged.commit(Durable).unwrap();
            assert_eq!(mode_of(&path), expected);
            assert_eq!(fs::read_to_string(&other).unwrap(), "other");
        }
    }
}
