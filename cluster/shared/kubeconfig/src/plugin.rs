//! Gets credentials from a credential plugin, which `kube` runs.

use std::io::{ErrorKind, IsTerminal};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use kube::client::middleware::AuthLayer;
use kube::client::{AuthError, ConfigExt};
use kube::config::{ExecConfig, ExecInteractiveMode};
use rustls::client::ResolvesClientCert;

pub(crate) enum Credentials {
    /// `kube` renews it when it expires.
    Token(AuthLayer),
    Certificate(Arc<dyn ResolvesClientCert>),
}

/// Runs the plugin of `config`.
pub(crate) fn run(config: &kube::Config, plugin: &ExecConfig) -> Result<Credentials> {
    let command = plugin.command.as_deref().unwrap_or_default();
    credentials(config.clone(), plugin)
        .with_context(|| format!("run the credential plugin {command:?} (exec) of the kubeconfig"))
}

fn credentials(mut config: kube::Config, plugin: &ExecConfig) -> Result<Credentials> {
    let has_terminal = std::io::stdin().is_terminal();
    ensure!(
        has_terminal || plugin.interactive_mode != Some(ExecInteractiveMode::Always),
        "its interactiveMode is Always, but standard input is not a terminal"
    );
    // `kube` does not look for a terminal. With `Never` it hides the plugin's messages, such as the link for signing in.
    let mode = if has_terminal { ExecInteractiveMode::IfAvailable } else { ExecInteractiveMode::Never };
    config.auth_info.exec = Some(ExecConfig { interactive_mode: Some(mode), ..plugin.clone() });
    let layer = base::panics::catch(|| config.auth_layer());
    match layer.map_err(|_| anyhow!("its token has a control character"))? {
        Ok(Some(layer)) => return Ok(Credentials::Token(layer)),
        Ok(None) => {}
        Err(kube::Error::Auth(error)) => return Err(describe(&error, plugin.install_hint.as_deref())),
        Err(error) => return Err(error.into()),
    }
    // `kube` hands out a certificate only within its TLS settings, for which it runs the plugin again.
    config.root_cert = Some(Vec::new());
    let certificate = config.rustls_client_config()?.client_auth_cert_resolver;
    ensure!(certificate.has_certs(), "it returned no credentials");
    Ok(Credentials::Certificate(certificate))
}

/// Describes a failure. The messages of `kube` would quote the plugin's environment and output, which have credentials.
pub(crate) fn describe(error: &AuthError, install_hint: Option<&str>) -> anyhow::Error {
    match (error, install_hint) {
        (AuthError::AuthExecRun { out, .. }, _) => {
            let message = format!("{}\n{}", out.status, String::from_utf8_lossy(&out.stderr));
            anyhow!("{}", message.trim_end())
        }
        (AuthError::AuthExecParse(_), _) => anyhow!("its output is not an ExecCredential"),
        (AuthError::AuthExecStart(cause), Some(hint)) if cause.kind() == ErrorKind::NotFound => {
            anyhow!("{cause}\n{hint}")
        }
        _ => anyhow!("{error}"),
    }
}
