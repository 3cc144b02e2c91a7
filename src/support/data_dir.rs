//! Data directories on this machine: those of the server, the agent and the local cluster.
//!
//! A local cluster never shares a directory with a real server or agent: see [`Defaults::local`] and
//! [`refuse_shared`].

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// Parent of the default data directories.
const PARENT: &str = "/var/lib/trireme";
/// Configuration of a local cluster. The file exists only in its data directory.
pub const CLUSTER_FILE: &str = "cluster.json";
/// Member ID of a server.
pub const MEMBER_FILE: &str = "member.json";
/// Kubeconfig of the administrator, in the data directory of a server or a local cluster.
pub const KUBECONFIG_FILE: &str = "admin.kubeconfig";
/// Unix socket in an agent's data directory, through which root manages its images.
pub const AGENT_SOCKET: &str = "agent.sock";

/// Owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Created by `trireme local up`.
    LocalCluster,
    Server,
    Agent,
}

/// Detects the owner of a data directory; `None` for any other directory.
pub fn kind(dir: &Path) -> Option<Kind> {
    let has = |name: &str| dir.join(name).exists();
    if has(CLUSTER_FILE) {
        Some(Kind::LocalCluster)
    } else if has(MEMBER_FILE) || has("pki/ca.key") {
        Some(Kind::Server)
    } else if has(AGENT_SOCKET) || has("pki/client.pem") {
        Some(Kind::Agent)
    } else {
        None
    }
}

/// Default data directories, used without `--data-dir`.
#[derive(Clone, Debug)]
pub struct Defaults {
    parent: PathBuf,
}

impl Default for Defaults {
    fn default() -> Self {
        Defaults::below(Path::new(PARENT))
    }
}

impl Defaults {
    pub fn below(parent: &Path) -> Self {
        Defaults { parent: parent.to_owned() }
    }

    pub fn server(&self) -> PathBuf {
        self.parent.join("server")
    }

    pub fn agent(&self) -> PathBuf {
        self.parent.join("agent")
    }

    /// Directory of the local cluster. A cluster that an earlier release created in the parent directory stays there.
    pub fn local(&self) -> PathBuf {
        let own = self.parent.join("local");
        let is_cluster = |dir: &Path| kind(dir) == Some(Kind::LocalCluster);
        if !is_cluster(&own) && is_cluster(&self.parent) { self.parent.clone() } else { own }
    }

    /// Well-known path of the kubeconfig of the local cluster in `root`: beside its default directory.
    pub fn kubeconfig_link(&self, root: &Path) -> Option<PathBuf> {
        (root == self.parent.join("local")).then(|| self.parent.join(KUBECONFIG_FILE))
    }

    /// Returns the directories that contain data, with their owners: server, agent, local cluster.
    pub fn existing(&self) -> Vec<(PathBuf, Kind)> {
        let all = [self.server(), self.agent(), self.local()];
        all.into_iter().filter_map(|dir| kind(&dir).map(|kind| (dir, kind))).collect()
    }
}

/// Returns the local cluster's directory: the given one, or the default.
pub fn local(given: Option<&Path>) -> PathBuf {
    given.map_or_else(|| Defaults::default().local(), Path::to_owned)
}

/// Returns the option that selects `dir` in other commands; empty for the default.
pub fn option(dir: &Path) -> String {
    match dir == Defaults::default().local() {
        true => String::new(),
        false => format!(" --data-dir {}", dir.display()),
    }
}

/// Refuses to create a local cluster in, or around, the data directory of a server or agent.
pub fn refuse_shared(dir: &Path) -> Result<()> {
    let dir = std::path::absolute(dir)?;
    // The directory itself may not exist yet.
    let real = dir.ancestors().find_map(|part| part.canonicalize().ok()).unwrap_or_else(|| dir.clone());
    let children = [dir.join("server"), dir.join("agent")];
    for other in real.ancestors().chain(children.iter().map(PathBuf::as_path)) {
        let owner = match kind(other) {
            Some(Kind::Server) => "a server",
            Some(Kind::Agent) => "an agent",
            Some(Kind::LocalCluster) | None => continue,
        };
        bail!(
            "{} is the data directory of {owner}, which a local cluster in {} could damage: set another --data-dir",
            other.display(),
            dir.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn touch(path: PathBuf) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "{}").unwrap();
    }

    #[test]
    fn a_new_local_cluster_has_its_own_directory_and_an_old_one_keeps_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let parent = dir.path().to_owned();
        let defaults = Defaults::below(&parent);
        assert_eq!(defaults.local(), parent.join("local"));
        assert!(defaults.existing().is_empty());
        touch(parent.join("server/member.json"));
        touch(parent.join("agent/agent.sock"));
        assert_eq!(defaults.local(), parent.join("local"));
        let real = [(parent.join("server"), Kind::Server), (parent.join("agent"), Kind::Agent)];
        assert_eq!(defaults.existing(), real);
        touch(parent.join(CLUSTER_FILE));
        assert_eq!(defaults.local(), parent);
        touch(parent.join("local").join(CLUSTER_FILE));
        assert_eq!(defaults.local(), parent.join("local"));
        assert_eq!(defaults.existing()[2], (parent.join("local"), Kind::LocalCluster));
    }

    #[test]
    fn a_local_cluster_is_not_created_in_or_around_other_data_directories() {
        let dir = tempfile::tempdir().unwrap();
        let parent = dir.path().canonicalize().unwrap();
        refuse_shared(&parent).unwrap();
        touch(parent.join("server/pki/ca.key"));
        touch(parent.join("elsewhere/pki/client.pem"));
        for (dir, expected) in [
            ("", Some("server")),
            ("server", Some("server")),
            ("server/deeper/still", Some("server")),
            ("elsewhere", Some("agent")),
            ("elsewhere/x", Some("agent")),
            ("local", None),
        ] {
            let refused = refuse_shared(&parent.join(dir)).err().map(|error| error.to_string());
            assert_eq!(refused.is_some(), expected.is_some(), "{dir}: {refused:?}");
            assert!(refused.unwrap_or_default().contains(expected.unwrap_or_default()), "{dir}");
        }
        std::os::unix::fs::symlink(parent.join("server"), parent.join("link")).unwrap();
        assert!(refuse_shared(&parent.join("link/new")).is_err(), "links are followed");
    }
}
