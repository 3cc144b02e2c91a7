//! Data directories on this machine: those of the server, the agent and the local clusters.
//!
//! The name of a local cluster is its place among the default directories, or that of a link to it. No file of the
//! cluster has the name, so a copy never claims it.
//!
//! A local cluster never shares a directory with a real server or agent: see [`Defaults::local`] and
//! [`refuse_shared`].

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

/// Parent of the default data directories.
const PARENT: &str = "/var/lib/trireme";
/// Name of the local cluster without `--name`.
pub const DEFAULT_NAME: &str = "local";
/// Subdirectory with the local clusters of other names.
const CLUSTERS: &str = "clusters";
const NAME_BYTES_MAX: usize = 63;
/// Configuration of a local cluster. The file exists only in its data directory.
pub const CLUSTER_FILE: &str = "cluster.json";
/// Member ID of a server.
pub const MEMBER_FILE: &str = "member.json";
/// Kubeconfig of the administrator, in the data directory of a server or a local cluster.
pub const KUBECONFIG_FILE: &str = "admin.kubeconfig";
/// Unix socket in an agent's data directory, through which root manages its images.
pub const AGENT_SOCKET: &str = "agent.sock";

/// Selects a local cluster.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Selection {
    /// Name of the local cluster [default: the current one; `local` for `up`, and for commands that stop or destroy].
    #[arg(id = "cluster_name", long = "name", value_name = "NAME")]
    pub name: Option<String>,
    /// Data directory of the cluster [default: that of its name, in ~/.local/share/trireme, or for root in /var/lib/trireme].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl Selection {
    /// Returns the directory of the options, or else of `local`. It need not exist. Fails if the options select two different clusters.
    pub fn directory(&self) -> Result<PathBuf> {
        let Some(dir) = &self.data_dir else {
            return named(self.name.as_deref().unwrap_or(DEFAULT_NAME));
        };
        if let Some(name) = &self.name {
            let other = named(name)?;
            ensure!(
                kind(&other).is_none() || is_same(&other, dir),
                "the cluster {name} is in {}, not in {}: omit --data-dir, or set another --name",
                other.display(),
                dir.display()
            );
        }
        Ok(dir.clone())
    }

    /// Gives the name to the cluster in the existing directory `root`, if both options are set.
    pub fn link(&self, root: &Path) -> Result<()> {
        let (Some(name), Some(_)) = (&self.name, &self.data_dir) else { return Ok(()) };
        if let Some(own) = name_of(root) {
            ensure!(own == *name, "the cluster in {} has the name {own}: omit --name", root.display());
            return Ok(());
        }
        let link = named(name)?;
        let create = || {
            if link.is_symlink() && kind(&link).is_none() {
                std::fs::remove_file(&link)?;
            }
            base::atomic_file::create_parents(&link)?;
            std::os::unix::fs::symlink(root, &link)
        };
        create().with_context(|| format!("create the link {}", link.display()))
    }

    /// Returns the directory if one of the options is set.
    pub fn given(&self) -> Result<Option<PathBuf>> {
        (self.name.is_some() || self.data_dir.is_some()).then(|| self.directory()).transpose()
    }
}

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

    /// Returns the directories of this user's local clusters. Those of root are the machine's.
    pub fn of_user() -> Result<Self> {
        match is_root() {
            true => Ok(Defaults::default()),
            false => Ok(Defaults { parent: user_directory("XDG_DATA_HOME", ".local/share")? }),
        }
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

    /// Returns the directory of the local cluster with this name, or the link to it.
    pub fn named(&self, name: &str) -> Result<PathBuf> {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.' | '_');
        ensure!(
            name.len() <= NAME_BYTES_MAX
                && name.starts_with(char::is_alphanumeric)
                && name.chars().all(is_allowed),
            "invalid cluster name {name:?}: use up to {NAME_BYTES_MAX} lower-case letters, digits, '-', '.' and '_', \
             and begin with a letter or digit"
        );
        Ok(if name == DEFAULT_NAME { self.local() } else { self.parent.join(CLUSTERS).join(name) })
    }

    /// Returns the names and directories of the local clusters, sorted by name.
    pub fn clusters(&self) -> BTreeMap<String, PathBuf> {
        let entries = std::fs::read_dir(self.parent.join(CLUSTERS)).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names
            .chain([DEFAULT_NAME.to_owned()])
            .filter_map(|name| self.named(&name).ok().map(|dir| (name, dir)))
            .filter(|(_, dir)| kind(dir) == Some(Kind::LocalCluster))
            .collect()
    }

    /// Returns the name that selects `dir`.
    pub fn name_of(&self, dir: &Path) -> Option<String> {
        let last = dir.file_name().and_then(|name| name.to_str()).map(str::to_owned);
        let mut names = self.clusters().into_keys().chain(last);
        names.find(|name| self.named(name).is_ok_and(|other| is_same(&other, dir)))
    }

    /// Well-known path of the kubeconfig of the local cluster in `root`: beside its default directory.
    pub fn kubeconfig_link(&self, root: &Path) -> Option<PathBuf> {
        (root == self.parent.join("local")).then(|| self.parent.join(KUBECONFIG_FILE))
    }

    /// Returns the directories of the server and the agent that contain data, with their owners.
    pub fn existing(&self) -> Vec<(PathBuf, Kind)> {
        let all = [self.server(), self.agent()];
        all.into_iter().filter_map(|dir| kind(&dir).map(|kind| (dir, kind))).collect()
    }
}

/// Returns the directory of this user's local cluster with this name, which need not exist.
pub fn named(name: &str) -> Result<PathBuf> {
    Defaults::of_user()?.named(name)
}

/// Returns the name of this user's local cluster in `dir`; `None` if only `--data-dir` selects it.
pub fn name_of(dir: &Path) -> Option<String> {
    Defaults::of_user().ok()?.name_of(dir)
}

/// Returns the names and directories of this user's local clusters. A user without a home directory has none.
pub fn clusters() -> BTreeMap<String, PathBuf> {
    Defaults::of_user().map(|defaults| defaults.clusters()).unwrap_or_default()
}

/// Returns sentences that name the existing clusters, to follow one about a missing cluster. Each begins with a full stop.
pub fn other_clusters() -> String {
    let of_root = if is_root() { BTreeMap::new() } else { Defaults::default().clusters() };
    let mut text = String::new();
    for (title, all) in [("Clusters for --name", clusters()), ("Clusters of root, which need sudo", of_root)]
    {
        if !all.is_empty() {
            text += &format!(". {title}: {}", Vec::from_iter(all.into_keys()).join(", "));
        }
    }
    text
}

/// Returns the directory of the cache that this user's local clusters share, which need not exist.
pub fn cache() -> Result<PathBuf> {
    match std::env::var_os("TRIREME_CACHE_DIR").filter(|dir| !dir.is_empty()) {
        Some(dir) => Ok(std::path::absolute(dir)?),
        None if is_root() => Ok(PathBuf::from("/var/cache/trireme")),
        None => user_directory("XDG_CACHE_HOME", ".cache"),
    }
}

/// Returns whether the user is root of the machine or of a container. In the user namespace of a local cluster the user ID
/// is 0, too, but the root directory belongs to another user.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
        && (!runtime::rootless::is_rootless() || std::fs::metadata("/").is_ok_and(|root| root.uid() == 0))
}

/// Returns Trireme's part of an XDG base directory. The specification ignores relative paths.
fn user_directory(variable: &str, in_home: &str) -> Result<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let dir = absolute(variable).or_else(|| absolute("HOME").map(|home| home.join(in_home)));
    Ok(dir.with_context(|| format!("set HOME or {variable} to an absolute path"))?.join("trireme"))
}

/// Returns whether two paths are equal, or lead to the same file.
pub fn is_same(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|real| other.canonicalize().is_ok_and(|other| other == real))
}

/// Returns the option that selects `dir` in the commands of `trireme local`, whatever the current context is.
pub fn option(dir: &Path) -> String {
    match name_of(dir) {
        Some(name) => format!(" --name {name}"),
        None => format!(" --data-dir {}", quoted(dir)),
    }
}

/// Returns the command that starts the cluster in `dir`. It needs no option for `local`.
pub fn up_command(dir: &Path) -> String {
    let is_default = name_of(dir).is_some_and(|name| name == DEFAULT_NAME);
    format!("trireme local up{}", if is_default { String::new() } else { option(dir) })
}

/// Returns "the cluster NAME", or "the cluster in DIR" for one without a name.
pub fn label(dir: &Path) -> String {
    format!("the cluster {}", name_of(dir).unwrap_or_else(|| format!("in {}", dir.display())))
}

/// Returns a path as one word for a shell.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    match text.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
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

/// Returns the directory of the container runtime, with images and containers.
pub fn runtime_root(data_dir: &Path) -> PathBuf {
    data_dir.join("runtime")
}

/// Directory in which a node of a local cluster has its own files for `hostPath` and `local` volumes.
pub const NODE_FILES: &str = "node-files";

/// Directories in which network add-ons install their configuration and their plugins.
pub const CNI_ROOTS: [&str; 2] = ["/etc/cni", "/opt/cni"];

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
        assert_eq!(defaults.clusters()["local"], parent.join("local"));
    }

    #[test]
    fn a_name_selects_only_a_directory_of_local_clusters() {
        let defaults = Defaults::below(Path::new("/nowhere"));
        assert_eq!(defaults.named("server").unwrap(), Path::new("/nowhere/clusters/server"));
        for name in ["", ".", "..", "a/../../server", "/etc", "-a", "A", "a b", "a".repeat(64).as_str()] {
            assert!(defaults.named(name).is_err(), "{name}");
        }
        assert_eq!(defaults.name_of(Path::new("/nowhere/clusters/dev")).as_deref(), Some("dev"));
        assert_eq!(defaults.name_of(Path::new("/elsewhere/dev")), None);
        assert_eq!(option(Path::new("/it's here")), r" --data-dir '/it'\''s here'");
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
