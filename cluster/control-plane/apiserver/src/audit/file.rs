//! Audit log file: JSON lines, mode 0600, rotated by size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;

/// Rotation of the log file and retention of the backups. Zero means unlimited, except for the size.
#[derive(Clone, Debug, Default)]
pub struct Rotation {
    /// Maximum size in bytes (`--audit-log-maxsize`, there in megabytes); zero: [`DEFAULT_MAX_BYTES`].
    pub max_bytes: u64,
    /// Maximum number of backups (`--audit-log-maxbackup`).
    pub max_backups: usize,
    /// Maximum age of backups (`--audit-log-maxage`).
    pub max_age: Duration,
}

/// Maximum size in bytes if none is set, as in Kubernetes' log writer.
const DEFAULT_MAX_BYTES: u64 = 100 << 20;

/// Format of the UTC timestamp in the name of a backup.
const BACKUP_TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The open log file.
pub(super) struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    size: u64,
}

impl LogFile {
    pub(super) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = open(path)?;
        let size = file.metadata()?.size();
        Ok(Self { path: path.to_owned(), rotation, file, size })
    }

    /// Appends complete lines.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let max_bytes =
            if self.rotation.max_bytes == 0 { DEFAULT_MAX_BYTES } else { self.rotation.max_bytes };
        if self.size > 0 && self.size + lines.len() as u64 > max_bytes {
            self.rotate()?;
        }
        self.file.write_all(lines)?;
        self.size += lines.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let now = Timestamp::now();
        // Backups are sorted by name, so the names must stay in order even if two are created within a millisecond or
        // the clock was set back.
        let newest = self.backups()?.pop().and_then(|path| self.backup_time(&path));
        let backup =
            self.backup_path(newest.map_or(now, |newest| now.max(newest + Duration::from_millis(1))));
        fs::rename(&self.path, backup)?;
        self.file = open(&self.path)?;
        self.size = 0;
        self.remove_old_backups(now)
    }

    /// Returns the path of a backup: `audit-2026-11-21T22-15-00.000.log` next to `audit.log`.
    fn backup_path(&self, at: Timestamp) -> PathBuf {
        let (stem, extension) = self.parts();
        self.path.with_file_name(format!("{stem}-{}{extension}", at.strftime(BACKUP_TIME_FORMAT)))
    }

    /// Returns the time in the name of a backup.
    fn backup_time(&self, old: &Path) -> Option<Timestamp> {
        let (stem, extension) = self.parts();
        let name = old.file_name()?.to_str()?;
        let time = name.strip_prefix(&stem)?.strip_prefix('-')?.strip_suffix(&extension)?;
        let time = jiff::civil::DateTime::strptime(BACKUP_TIME_FORMAT, time).ok()?;
        Some(time.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
    }

    fn parts(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.map(|p| p.to_string_lossy().into_owned());
        let extension = text(self.path.extension()).map(|e| format!(".{e}")).unwrap_or_default();
        (text(self.path.file_stem()).unwrap_or_default(), extension)
    }

    /// Returns the backups, oldest first.
    fn backups(&self) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = self.parts();
        let is_backup = |path: &PathBuf| {
            let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
            let time = name.strip_prefix(&format!("{stem}-")).and_then(|rest| rest.strip_suffix(&extension));
            time.is_some_and(|time| time.len() == "2026-11-21T22-15-00.000".len())
        };
        let directory = self.path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let entries = fs::read_dir(directory)?.map(|entry| entry.map(|e| e.path()));
        let mut found: Vec<PathBuf> = entries.collect::<io::Result<_>>()?;
        found.retain(is_backup);
        found.sort();
        Ok(found)
    }

    fn remove_old_backups(&self, now: Timestamp) -> io::Result<()> {
        let old = self.backups()?;
        let surplus = match self.rotation.max_backups {
            0 => 0,
            max_backups => old.len().saturating_sub(max_backups),
        };
        let oldest_kept = self.backup_path(now - self.rotation.max_age.min(api::formats::duration::LONGEST));
        for (n, path) in old.iter().enumerate() {
            let too_old = !self.rotation.max_age.is_zero() && *path < oldest_kept;
            if n < surplus || too_old {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_log_is_rotated_and_oldest_backups_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        fs::write(directory.path().join("audit-other.log"), "not ours").unwrap();
        let rotation = Rotation { max_bytes: 10, max_backups: 2, max_age: Duration::ZERO };
        let mut log = LogFile::open(&path, rotation.clone()).unwrap();
        for n in 0..5 {
            log.append(format!("line {n}\n").as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 4\n");
        let old: Vec<String> =
            log.backups().unwrap().iter().map(|p| fs::read_to_string(p).unwrap()).collect();
        assert_eq!(old, ["line 2\n", "line 3\n"]);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(directory.path().join("audit-other.log").exists());
        // The existing size counts after a restart.
        let mut again = LogFile::open(&path, rotation).unwrap();
        again.append(b"line 5\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 5\n");
    }

    #[test]
    fn expired_backups_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let ancient = directory.path().join("audit-2001-01-01T00-00-00.000.log");
        fs::write(&ancient, "").unwrap();
        let rotation = Rotation { max_bytes: 1, max_backups: 0, max_age: Duration::from_secs(3600) };
        let mut log = LogFile::open(&path, rotation).unwrap();
        log.append(b"a\n").unwrap();
        log.append(b"b\n").unwrap();
        assert!(!ancient.exists());
        assert_eq!(log.backups().unwrap().len(), 1);
    }
}
