//! Environment variables from files in a volume (`fileKeyRef`) that another container of the pod wrote: lines of
//! `NAME='value'`.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, FileKeySelector};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

/// Size limit for all files of a container together: by default no process can have a larger environment.
const MAX_BYTES: u64 = 2 << 20;

/// Text of each referenced file, or why it cannot be read, by volume and path.
pub type Files = HashMap<(String, String), Result<String, String>>;

/// Reads all referenced files. `volume_dir` returns the directory of a volume. Blocking.
pub fn read_all(container: &Container, volume_dir: impl Fn(&str) -> Option<std::path::PathBuf>) -> Files {
    let mut files = Files::new();
    let mut left = MAX_BYTES;
    for r in references(container) {
        let name = (r.volume_name.clone(), r.path.clone());
        files.entry(name).or_insert_with(|| match volume_dir(&r.volume_name) {
            Some(dir) => read(&dir, &r.path, &mut left).map_err(|e| e.to_string()),
            None => Err(format!("cannot find the volume \"{}\" referenced by FileKeyRef", r.volume_name)),
        });
    }
    files
}

/// Returns whether the container refers to such files.
pub fn is_needed(container: &Container) -> bool {
    references(container).next().is_some()
}

fn references(container: &Container) -> impl Iterator<Item = &FileKeySelector> {
    container.env.iter().flatten().filter_map(|e| e.value_from.as_ref()?.file_key_ref.as_ref())
}

/// Opens the file without leaving the volume: a container may have written a symbolic link. Subtracts the bytes read
/// from `left`.
fn read(volume: &Path, path: &str, left: &mut u64) -> io::Result<String> {
    let dir =
        rustix::fs::openat(CWD, volume, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let file = File::from(rustix::fs::openat2(&dir, path, flags, Mode::empty(), resolve)?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let mut bytes = Vec::new();
    let len = file.take(*left + 1).read_to_end(&mut bytes)? as u64;
    let fits = len <= *left;
    *left = left.saturating_sub(len);
    if !fits {
        let message = format!("the fileKeyRef files of the container exceed {MAX_BYTES} bytes in total");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    String::from_utf8(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

/// Value of `key`. Values are in single quotes, may have several lines, and are not expanded.
///
/// # Errors
/// Names the first line that is not an assignment, a comment or blank.
pub fn value(text: &str, key: &str) -> Result<Option<String>, String> {
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let bad = |reason: &str| {
            Err(format!("invalid environment variable format at line {}: {reason}", number + 1))
        };
        let line = line.trim_start_matches([' ', '\t']);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((name, rest)) = line.split_once('=') else { return bad("missing '='") };
        if name.is_empty() || name.ends_with([' ', '\t']) {
            return bad("missing name directly before '='");
        }
        if rest.starts_with([' ', '\t']) {
            // As in a shell, this assigns an empty value.
            if name == key {
                return Ok(Some(String::new()));
            }
            continue;
        }
        let Some(mut rest) = rest.strip_prefix('\'') else {
            return bad("value must be enclosed in single quotes");
        };
        let mut value = String::new();
        let after = loop {
            if let Some((end, after)) = rest.split_once('\'') {
                value.push_str(end);
                break after.trim_start_matches([' ', '\t']);
            }
            value.push_str(rest);
            value.push('\n');
            match lines.next() {
                Some((_, next)) => rest = next,
                None => return bad("unclosed single quote"),
            }
        };
        if !after.is_empty() && !after.starts_with('#') {
            return bad("unexpected content after closing quote");
        }
        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource};

    use super::*;

    #[test]
    fn files_are_parsed_like_in_kubernetes() {
        let text = "# c\n\n  A='1' # one\nB='x\n  y'\nC= 'no'\nD='$A'\n";
        for (key, expected) in
            [("A", Some("1")), ("B", Some("x\n  y")), ("C", Some("")), ("D", Some("$A")), ("E", None)]
        {
            assert_eq!(value(text, key), Ok(expected.map(str::to_owned)), "{key}");
        }
        for bad in ["A", "=x", "A ='1'", "A=1", "A='1' x", "A='1"] {
            assert!(value(bad, "Z").is_err(), "{bad}");
        }
    }

    #[test]
    fn symbolic_links_cannot_leave_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(dir.path().join("secret"), "A='1'").unwrap();
        std::fs::write(volume.join("own"), "A='2'").unwrap();
        std::os::unix::fs::symlink(dir.path().join("secret"), volume.join("out")).unwrap();
        std::os::unix::fs::symlink("/own", volume.join("in")).unwrap();
        let read = |path| read(&volume, path, &mut 100);
        assert_eq!(read("in").unwrap(), "A='2'");
        assert!(read("out").is_err() && read("../secret").is_err());
    }

    #[test]
    fn all_files_of_a_container_share_one_limit() {
        let dir = tempfile::tempdir().unwrap();
        let half = MAX_BYTES as usize / 2;
        for (name, len) in [("a", half), ("b", half), ("c", 1), ("d", 0)] {
            std::fs::write(dir.path().join(name), "#".repeat(len)).unwrap();
        }
        let cases: [(&[&str], &[&str]); 3] =
            [(&["a", "a", "a", "b", "d"], &[]), (&["a", "b", "c"], &["c"]), (&["c", "a", "b", "a"], &["b"])];
        for (named, refused) in cases {
            let env = named.iter().map(|path| EnvVar {
                name: "X".to_owned(),
                value_from: Some(EnvVarSource {
                    file_key_ref: Some(FileKeySelector {
                        volume_name: "v".to_owned(),
                        path: (*path).to_owned(),
                        ..FileKeySelector::default()
                    }),
                    ..EnvVarSource::default()
                }),
                ..EnvVar::default()
            });
            let container = Container { env: Some(env.collect()), ..Container::default() };
            let files = read_all(&container, |_| Some(dir.path().to_owned()));
            let failed = files.iter().filter(|(_, text)| text.is_err()).map(|((_, path), _)| path.as_str());
            assert_eq!(failed.collect::<Vec<_>>(), refused, "{named:?}");
        }
    }
}
