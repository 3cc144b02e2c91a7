//! Reads and merges kubeconfig files, and selects a context.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base::config_file;
use kube::config::{AuthInfo, Kubeconfig};

use crate::Cluster;
use crate::fields::{nonempty, read_text};

/// Merged kubeconfig files, with a selected context.
#[derive(Clone, Debug)]
pub struct Merged {
    pub paths: Vec<PathBuf>,
    content: Box<Kubeconfig>,
}

impl Merged {
    /// Merges the files as kubectl does: the first definition wins, and files that do not exist are skipped. Selects
    /// `context`, or else the current one.
    pub fn read(paths: Vec<PathBuf>, context: Option<&str>) -> Result<Self> {
        let mut merged = Kubeconfig::default();
        for path in existing(&paths) {
            let access = rustix::fs::access(path, rustix::fs::Access::READ_OK);
            ensure!(
                access != Err(rustix::io::Errno::ACCESS),
                "no permission to read {}: use sudo, or select your own with --kubeconfig, --context or --name",
                path.display()
            );
            let file = read_one(&std::path::absolute(path)?).and_then(|file| Ok(merged.merge(file)?));
            merged = file.with_context(|| format!("invalid kubeconfig {}", path.display()))?;
        }
        merged.current_context = context.map(str::to_owned).or(merged.current_context);
        Ok(Self { paths, content: Box::new(merged) })
    }

    /// Returns whether a context is selected, and exists.
    pub fn has_context(&self) -> bool {
        current_context(&self.content).is_some()
    }

    /// Returns the name of the selected context.
    pub fn context(&self) -> Option<&str> {
        self.content.current_context.as_deref()
    }

    /// Returns the namespace of the context, if it names one.
    pub fn namespace(&self) -> Option<&str> {
        nonempty(&current_context(&self.content)?.namespace)
    }

    /// Returns the cluster and the user of the context. `server` replaces the cluster's URL.
    pub fn cluster(&self, server: Option<&str>) -> Result<Cluster> {
        let names = self.paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
        ensure!(
            existing(&self.paths).next().is_some(),
            "kubeconfig {names} does not exist: set --kubeconfig, or --data-dir to a server's data directory, or \
             create a cluster with `trireme local up`"
        );
        self.select(server).with_context(|| format!("invalid kubeconfig {names}"))
    }

    fn select(&self, server: Option<&str>) -> Result<Cluster> {
        let missing = |part: &str, name: &str| format!("{part} {name:?} does not exist");
        let context = current_context(&self.content);
        let context = context.with_context(|| missing("context", self.context().unwrap_or_default()))?;
        let cluster = self.content.clusters.iter().find(|named| named.name == context.cluster);
        let cluster = cluster.and_then(|named| named.cluster.clone());
        let mut cluster = cluster.with_context(|| missing("cluster", &context.cluster))?;
        cluster.server = server.map(str::to_owned).or(cluster.server);
        let user = match nonempty(&context.user) {
            None => AuthInfo::default(),
            Some(name) => {
                let user = self.content.auth_infos.iter().find(|named| named.name == name);
                user.with_context(|| missing("user", name))?.auth_info.clone().unwrap_or_default()
            }
        };
        Cluster::new(cluster, user)
    }
}

fn existing(paths: &[PathBuf]) -> impl Iterator<Item = &PathBuf> {
    paths.iter().filter(|path| path.try_exists().unwrap_or(true))
}

/// Reads one file, and makes the paths in it absolute. The errors of `Kubeconfig::read_from` would quote lines with credentials.
fn read_one(path: &Path) -> Result<Kubeconfig> {
    let mut file: Kubeconfig = config_file::read(&read_text(path)?)?;
    file.current_context.take_if(|name| name.is_empty());
    let clusters = file.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
    let mut paths: Vec<&mut String> =
        clusters.filter_map(|cluster| cluster.certificate_authority.as_mut()).collect();
    for user in file.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        // A command without a slash is searched in PATH.
        let command =
            user.exec.as_mut().and_then(|exec| exec.command.as_mut()).filter(|name| name.contains('/'));
        let files =
            [user.client_certificate.as_mut(), user.client_key.as_mut(), user.token_file.as_mut(), command];
        paths.extend(files.into_iter().flatten());
    }
    for name in paths.into_iter().filter(|name| !name.is_empty()) {
        *name = path.with_file_name(&*name).display().to_string();
    }
    Ok(file)
}

fn current_context(file: &Kubeconfig) -> Option<&kube::config::Context> {
    file.contexts.iter().find(|named| Some(&named.name) == file.current_context.as_ref())?.context.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, cluster: &str, user: &str) -> String {
        format!(
            "current-context: {name}\ncontexts: [{{name: {name}, context: {{cluster: {name}, user: {name}}}}}]\n\
             clusters: [{{name: {name}, cluster: {{{cluster}}}}}]\nusers: [{{name: {name}, user: {{{user}}}}}]"
        )
    }

    #[test]
    fn files_are_merged_and_paths_are_relative_to_them() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["missing", "empty", "one", "two"].map(|name| dir.path().join(name));
        std::fs::write(dir.path().join("ca"), "CA").unwrap();
        std::fs::write(&paths[1], "current-context: ''").unwrap();
        for (path, name) in [(&paths[2], "one"), (&paths[3], "two")] {
            let cluster = format!("server: 'https://{name}:1', certificate-authority: ca");
            std::fs::write(path, file(name, &cluster, "token: a")).unwrap();
        }
        let read = |context| Merged::read(paths.to_vec(), context)?.cluster(None);
        for (context, url) in [(None, "https://one:1"), (Some("two"), "https://two:1")] {
            let cluster = read(context).unwrap();
            assert_eq!((cluster.url(), cluster.ca_pem()), (url, Some("CA")));
        }
        let error = format!("{:#}", read(Some("three")).err().unwrap());
        assert!(error.contains("context \"three\" does not exist"), "{error}");
    }

    #[tokio::test]
    async fn errors_name_the_field_and_no_credentials() {
        const SERVER: &str = "server: 'https://127.0.0.1:1'";
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let plugin = |script: &str| {
            format!("exec: {{command: sh, args: [-c, '{script}'], env: [{{name: KEY, value: hunter2}}]}}")
        };
        for (cluster, user, expected) in [
            (SERVER, "token: [hunter2", "line"),
            (SERVER, "", "its user has no credentials"),
            (SERVER, "token: \"hunter2\\nb\"", "token: "),
            (SERVER, "token: hunter2, username: a", "username"),
            (SERVER, "token: hunter2, as-groups: [a]", "as-groups"),
            (SERVER, "token: hunter2, auth-provider: {name: oidc}", "auth-provider"),
            (SERVER, "tokenFile: missing", "tokenFile "),
            (SERVER, "client-key-data: QQ==", "client-certificate and client-key"),
            (SERVER, &plugin("echo $KEY; exit 3"), "exit status: 3"),
            (SERVER, &plugin("echo status: $KEY"), "is not an ExecCredential"),
            (SERVER, &plugin("echo status: {}"), "returned no credentials"),
            ("server: 'https://a:hunter2@b'", "token: a", "server "),
            ("server: 'b:6443'", "token: a", "server "),
            ("server: 'https://b', proxy-url: 'ftp://a:hunter2@c'", "token: a", "proxy-url "),
        ] {
            std::fs::write(&path, file("c", cluster, user)).unwrap();
            let connect = || Merged::read(vec![path.to_path_buf()], None)?.cluster(None)?.client("test");
            let error = format!("{:#}", connect().err().expect(expected));
            assert!(error.contains(expected) && !error.contains("hunter2"), "{expected}: {error}");
        }
    }
}
