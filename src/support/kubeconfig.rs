//! Clients from kubeconfig files.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use base::Secret;
use base::config_file;
use base::go_json::{self, Rules};
use kube::config::{ExecConfig, Kubeconfig};
use pki::Access;
use serde_json::{Value, json};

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
        current_context(&self.content)?.namespace.as_deref().filter(|name| !name.is_empty())
    }

    /// Returns the cluster and the credentials of the context.
    pub fn endpoints(&self) -> Result<client::Endpoints> {
        let names = self.paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
        let Some(first) = existing(&self.paths).next() else {
            bail!(
                "kubeconfig {names} does not exist: set --kubeconfig, or --data-dir to a server's data directory, or \
                 create a cluster with `trireme local up`"
            );
        };
        let mut access = Access::parse(first, &serde_json::to_string(&self.content)?)?;
        if let Some(plugin) =
            exec_plugin(&self.content).filter(|_| access.client.is_none() && access.token.is_none())
        {
            let name = plugin.command.as_deref().unwrap_or_default();
            run_plugin(plugin, &mut access)
                .with_context(|| format!("run the credential plugin {name:?} of {names}"))?;
        }
        endpoints(access).with_context(|| format!("invalid kubeconfig {names}"))
    }
}

fn existing(paths: &[PathBuf]) -> impl Iterator<Item = &PathBuf> {
    paths.iter().filter(|path| path.try_exists().unwrap_or(true))
}

/// Reads one file, and makes the paths in it absolute.
fn read_one(path: &Path) -> Result<Kubeconfig> {
    let mut file: Kubeconfig = config_file::read(&std::fs::read(path).and_then(config_file::decode)?)?;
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

fn exec_plugin(file: &Kubeconfig) -> Option<&ExecConfig> {
    let user = current_context(file)?.user.as_ref()?;
    file.auth_infos.iter().find(|named| named.name == *user)?.auth_info.as_ref()?.exec.as_ref()
}

/// Gets credentials from a client-go credential plugin, which may ask the user on the terminal.
fn run_plugin(plugin: &ExecConfig, access: &mut Access) -> Result<()> {
    let spec = json!({"interactive": std::io::IsTerminal::is_terminal(&std::io::stdin())});
    let request = json!({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec});
    let variables =
        plugin.env.iter().flatten().filter_map(|variable| variable.get("name").zip(variable.get("value")));
    let mut command = Command::new(plugin.command.as_deref().context("it has no command")?);
    command
        .args(plugin.args.iter().flatten())
        .envs(variables)
        .env("KUBERNETES_EXEC_INFO", request.to_string());
    let output = command.stdin(Stdio::inherit()).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{}", output.status);
    let response: Value =
        go_json::read(&output.stdout, Rules::Kubernetes).context("its output is not JSON")?;
    let field = |name: &str| response["status"][name].as_str().map(str::to_owned);
    access.token = field("token").map(Secret::new);
    access.client = field("clientCertificateData").zip(field("clientKeyData").map(Secret::new));
    ensure!(access.token.is_some() || access.client.is_some(), "it returned no credentials");
    Ok(())
}

fn endpoints(access: Access) -> Result<client::Endpoints> {
    if access.client.is_none() && access.token.is_none() {
        let unsupported = match access.unsupported.as_slice() {
            [] => String::new(),
            fields => format!("; not supported: {}", fields.join(", ")),
        };
        bail!("its user has neither a client certificate with its key nor a token{unsupported}");
    }
    let trust = match (&access.ca_pem, access.unsupported.contains(&"insecure-skip-tls-verify")) {
        (Some(_), _) => client::Trust::Ca,
        (None, true) => client::Trust::Anyone,
        (None, false) => client::Trust::MachineCas,
    };
    Ok(client::Endpoints {
        has_slow_pings: false,
        resume_delay: std::time::Duration::ZERO,
        urls: vec![access.server],
        trust,
        ca_pem: access.ca_pem.unwrap_or_default(),
        identity: access.client,
        token: access.token,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(paths: &[PathBuf], context: Option<&str>) -> Result<client::Endpoints> {
        Merged::read(paths.to_vec(), context)?.endpoints()
    }

    #[test]
    fn files_are_merged_and_a_context_can_use_a_credential_plugin() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["missing", "one", "two"].map(|name| dir.path().join(name));
        let file = |name: &str, user: &str| {
            format!(
                "current-context: {name}\ncontexts: [{{name: {name}, context: {{cluster: {name}, user: {name}}}}}]\n\
                 clusters: [{{name: {name}, cluster: {{server: 'https://{name}:1', certificate-authority: ca}}}}]\n\
                 users: [{{name: {name}, user: {{{user}}}}}]"
            )
        };
        std::fs::write(dir.path().join("ca"), "CA").unwrap();
        std::fs::write(&paths[1], file("one", "token: static")).unwrap();
        std::fs::write(
            &paths[2],
            file("two", r#"exec: {command: echo, args: ['{"status": {"token": "fresh"}}']}"#),
        )
        .unwrap();
        for (context, url, token) in
            [(None, "https://one:1", "static"), (Some("two"), "https://two:1", "fresh")]
        {
            let found = read(&paths, context).unwrap();
            assert_eq!(
                (&*found.urls[0], found.token.clone(), &*found.ca_pem),
                (url, Some(token.into()), "CA")
            );
        }
        std::fs::write(dir.path().join("damaged"), file("one", "token: [hunter2")).unwrap();
        assert!(!format!("{:#}", read(&[dir.path().join("damaged")], None).unwrap_err()).contains("hunter2"));
        assert!(
            read(&paths, Some("three")).unwrap_err().to_string().contains("context \"three\" does not exist")
        );
    }

    #[test]
    fn errors_name_the_missing_part() {
        let cases = [(
            "auth-provider: {name: x}",
            "neither a client certificate with its key nor a token; not supported: auth-provider",
        )];
        for (user, expected) in cases {
            let text = format!(
                "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\n\
                 clusters: [{{name: c, cluster: {{server: 'https://h:1'}}}}]\nusers: [{{name: u, user: {{{user}}}}}]"
            );
            let error = endpoints(Access::parse("config".as_ref(), &text).unwrap()).unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
