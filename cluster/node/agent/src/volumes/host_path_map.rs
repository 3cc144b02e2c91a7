//! Paths of a node that stand for other paths of the host. The nodes of a local cluster share the host's files. No I/O.

use std::path::{Component, Path, PathBuf};

/// An invalid entry of a [`HostPathMap`].
#[derive(Debug, thiserror::Error)]
#[error("invalid entry {0:?}: must be NODE_PATH=HOST_PATH or NODE_PATH=HOST_PATH:ro, with absolute paths")]
pub struct HostPathMapError(String);

/// The place of a node's path on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MappedPath {
    pub path: PathBuf,
    pub read_only: bool,
}

/// Host paths by node path. The longest node path that contains a path applies to it, and of equal ones the last.
#[derive(Clone, Debug, Default)]
pub struct HostPathMap(Vec<(PathBuf, MappedPath)>);

impl HostPathMap {
    /// Parses entries of the form `NODE_PATH=HOST_PATH[:ro]`.
    pub fn parse(entries: &[String]) -> Result<HostPathMap, HostPathMapError> {
        let parse = |entry: &str| {
            let (node, host) = entry.split_once('=')?;
            let path = Path::new(host.strip_suffix(":ro").unwrap_or(host));
            let target = MappedPath { path: path.to_owned(), read_only: host.ends_with(":ro") };
            (Path::new(node).is_absolute() && path.is_absolute())
                .then(|| (normalize(Path::new(node)), target))
        };
        let parsed = entries.iter().map(|entry| parse(entry).ok_or_else(|| HostPathMapError(entry.clone())));
        parsed.collect::<Result<_, _>>().map(HostPathMap)
    }

    /// Returns the place of `path` on the host, if an entry applies to it.
    pub fn find(&self, path: &Path) -> Option<MappedPath> {
        let path = normalize(path);
        let matches =
            self.0.iter().filter_map(|(node, host)| Some((node, host, path.strip_prefix(node).ok()?)));
        let (_, host, rest) = matches.max_by_key(|(node, ..)| node.components().count())?;
        // `join` would append a slash to the name of a mapped file.
        Some(MappedPath { path: host.path.iter().chain(rest).collect(), read_only: host.read_only })
    }
}

/// Resolves `..` without the file system, so that it cannot lead out of a host path.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_node_path_applies_by_whole_components() {
        let entries = ["/src/doc/=/h/a=b:ro", "/src=/old", "/src=/h/src", "/etc/app.conf=/h/app.conf"];
        let map = HostPathMap::parse(&entries.map(String::from)).unwrap();
        for (path, expected) in [
            ("/src", Some(("/h/src", false))),
            ("//src/./lib/", Some(("/h/src/lib", false))),
            ("/src/doc/x", Some(("/h/a=b/x", true))),
            ("/src/doc/../x", Some(("/h/src/x", false))),
            ("/../src/x/../doc", Some(("/h/a=b", true))),
            ("/etc/app.conf", Some(("/h/app.conf", false))),
            ("/src/../secret", None),
            ("/src2", None),
            ("/etc", None),
            ("src", None),
        ] {
            let found = map.find(Path::new(path));
            assert_eq!(
                found.as_ref().map(|to| (to.path.to_str().unwrap(), to.read_only)),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn an_invalid_entry_is_named() {
        for entry in ["", "/a", "a=/b", "/a=b", "/a=:ro", "=/b"] {
            let error = HostPathMap::parse(&[entry.to_owned()]).unwrap_err();
            assert!(error.to_string().contains(&format!("{entry:?}")), "{error}");
        }
    }
}
