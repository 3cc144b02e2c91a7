//! Reads and replaces one kubeconfig file, under the lock that kubectl uses.
//!
//! Invariant: the file has its old content or the complete new one, and keeps its owner and the symbolic links to it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base::atomic_file::{Durability, FileMode, StagedFile};
use base::config_file;
use serde_json::{Value, json};

use super::entries::LISTS;

const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);
/// Limit of Linux for a chain of symbolic links.
const LINKS_MAX: usize = 40;

/// Returns the content as an object, with all unknown fields. A missing file counts as an empty one.
pub fn read(path: &Path) -> Result<Value> {
    let text = match fs::read(path).map(config_file::to_text) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    let config: Value = config_file::read(&text).with_context(|| format!("{} is damaged", path.display()))?;
    if config.is_null() {
        return Ok(json!({"apiVersion": "v1", "kind": "Config"}));
    }
    let has_lists = LISTS.iter().all(|list| config[*list].is_null() || config[*list].is_array());
    let has_kind = config.get("kind").is_none_or(|kind| kind == "Config");
    ensure!(config.is_object() && has_lists && has_kind, "{} is not a kubeconfig", path.display());
    Ok(config)
}

/// Applies `change`, and writes the file if its content differs then. `path` is absolute.
pub fn update<T>(path: &Path, change: impl FnOnce(&mut Value) -> Result<T>) -> Result<T> {
    if let Some(dir) = path.parent() {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("create {}", dir.display()))?;
    }
    let real = follow_links(path);
    let _lock = Lock::take(path)?;
    let _target_lock = (real != path).then(|| Lock::take(&real)).transpose()?;
    let before = read(&real)?;
    let mut config = before.clone();
    let result = change(&mut config)?;
    if config != before {
        write(&real, &config).with_context(|| format!("write {}", real.display()))?;
    }
    Ok(result)
}

/// Returns the target of a symbolic link, which need not exist; for other files, `path`.
pub fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    path
}

fn write(path: &Path, config: &Value) -> Result<()> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    let text = serde_saphyr::to_string_with_options(config, options)?;
    ensure!(config_file::read::<Value>(&text)? == *config, "some of its values would change");
    let temporary = path.with_added_extension("trireme-new");
    let staged = StagedFile::with_temporary_path(path, &temporary, FileMode::Private)?;
    if path.try_exists()? {
        // A rename would also replace a file that the caller may not write.
        let old = File::options().write(true).open(path)?.metadata()?;
        ensure!(old.is_file() && !old.permissions().readonly(), "it is read-only");
        let new = staged.file().metadata()?;
        if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
            fchown(staged.file(), Some(old.uid()), Some(old.gid())).context("keep its owner and group")?;
        }
        // The administrator of a cluster can run any program as the user who has started it.
        staged.file().set_permissions(Permissions::from_mode(old.mode() & 0o770))?;
        if old.mode() & 0o007 != 0 {
            eprintln!("Removing the access of other users to {}, which has private keys.", path.display());
        }
    }
    staged.file().write_all(text.as_bytes())?;
    Ok(staged.commit(Durability::Durable)?)
}

/// The file `PATH.lock`, whose existence is the lock.
struct Lock(PathBuf);

impl Lock {
    fn take(config: &Path) -> Result<Lock> {
        let path = config.with_added_extension("lock");
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            match File::create_new(&path) {
                Ok(_) => return Ok(Lock(path)),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => std::thread::sleep(LOCK_INTERVAL),
                Err(error) => return Err(error).with_context(|| format!("create {}", path.display())),
            }
        }
        bail!("{} exists: remove it if no program is changing the kubeconfig", path.display())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            eprintln!("Cannot remove {}: {error}", self.0.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(path: &Path) -> Result<()> {
        update(path, |config| {
            config["current-context"] = "a".into();
            Ok(())
        })
    }

    #[test]
    fn links_and_unknown_fields_stay_and_other_users_get_no_key() {
        let dir = tempfile::tempdir().unwrap();
        let [link, real] = ["link", "real"].map(|name| dir.path().join(name));
        std::os::unix::fs::symlink("real", &link).unwrap();
        change(&link).unwrap();
        assert_eq!(fs::metadata(&real).unwrap().mode() & 0o777, 0o600);
        fs::write(&real, "future: ['no', '012', 7, null, {}, \"a\\nb\"]").unwrap();
        fs::set_permissions(&real, Permissions::from_mode(0o644)).unwrap();
        change(&link).unwrap();
        let expected = json!({"current-context": "a", "future": ["no", "012", 7, null, {}, "a\nb"]});
        assert_eq!(read(&real).unwrap(), expected);
        assert_eq!(fs::metadata(&real).unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink() && fs::read_dir(dir.path()).unwrap().count() == 2);
    }

    #[test]
    fn damaged_read_only_and_locked_files_stay_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("locked.lock");
        fs::write(&lock, "").unwrap();
        for (name, text, mode) in [
            ("cut", "users: [", 0o600),
            ("text", "hello", 0o600),
            ("map", "users: {a: b}", 0o600),
            ("manifest", "kind: Pod", 0o600),
            ("read-only", "{}", 0o400),
            ("locked", "{}", 0o600),
        ] {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert!(change(&path).is_err(), "{name}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        assert!(lock.exists());
    }
}
