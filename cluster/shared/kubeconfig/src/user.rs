//! Chooses among the credentials of a user as kubectl does.

use anyhow::{Context, Result, ensure};
use base::Secret;
use http::HeaderValue;
use kube::config::{AuthInfo, ExecAuthCluster};
use secrecy::{ExposeSecret, SecretString};

use crate::fields::{nonempty, read_pem, read_text};

#[derive(Clone)]
pub(crate) struct User {
    /// The impersonation, and at most one of: a token or its file, a login, a plugin.
    info: AuthInfo,
    /// Client certificate and its key, as PEM.
    pub certificate: Option<(String, Secret)>,
}

impl User {
    pub fn new(given: AuthInfo, cluster: ExecAuthCluster) -> Result<Self> {
        ensure!(
            given.auth_provider.is_none(),
            "auth-provider is not supported: replace it with a credential plugin (exec)"
        );
        let certificate = certificate(&given)?;
        let mut info = impersonation(&given)?;
        info.token = secret(&given.token).map(SecretString::from);
        info.token_file = nonempty(&given.token_file).map(str::to_owned);
        let has_token = info.token.is_some() || info.token_file.is_some();
        if let Some(name) = nonempty(&given.username) {
            ensure!(!has_token, "username and a token are both set: remove one");
            info.username = Some(name.to_owned());
            info.password = Some(given.password.unwrap_or_default());
        } else if !has_token && certificate.is_none() {
            let mut plugin = given.exec.context(
                "its user has no credentials: set client-certificate and client-key, token, tokenFile or exec",
            )?;
            plugin.cluster = Some(cluster);
            info.exec = Some(plugin);
        }
        Ok(Self { info, certificate })
    }

    pub fn from_certificate(certificate: Option<(String, Secret)>) -> Self {
        Self { info: AuthInfo::default(), certificate }
    }

    /// Returns the user for plain HTTP, over which kubectl sends only the impersonation.
    pub fn without_credentials(given: AuthInfo) -> Result<Self> {
        Ok(Self { info: impersonation(&given)?, certificate: None })
    }

    /// Returns whether the credentials may be different when they are read again.
    pub fn is_renewable(&self) -> bool {
        self.info.token_file.is_some() || self.info.exec.is_some()
    }

    /// Returns the settings for `kube`, with the present content of `tokenFile`: `kube` would keep its final line break.
    pub fn auth_info(&self) -> Result<AuthInfo> {
        let mut info = self.info.clone();
        if let Some(path) = info.token_file.take() {
            match read_token(&path) {
                Ok(token) => info.token = Some(token),
                // As in kubectl, `token` stands in for a file that cannot be read.
                Err(_) if info.token.is_some() => {}
                Err(error) => return Err(error.context(format!("tokenFile {path}"))),
            }
        }
        if let Some(token) = &info.token {
            HeaderValue::from_str(token.expose_secret()).context("token: it has a control character")?;
        }
        Ok(info)
    }
}

fn secret(field: &Option<SecretString>) -> Option<&str> {
    field.as_ref().map(ExposeSecret::expose_secret).filter(|value| !value.is_empty())
}

fn read_token(path: &str) -> Result<SecretString> {
    let text = read_text(path)?;
    ensure!(!text.trim().is_empty(), "the file is empty");
    Ok(text.trim().into())
}

fn certificate(user: &AuthInfo) -> Result<Option<(String, Secret)>> {
    let (data, file) = (&user.client_certificate_data, &user.client_certificate);
    let certificate = read_pem("client-certificate", nonempty(data), nonempty(file))?;
    let key = read_pem("client-key", secret(&user.client_key_data), nonempty(&user.client_key))?;
    ensure!(certificate.is_some() == key.is_some(), "client-certificate and client-key must both be set");
    Ok(certificate.zip(key.map(Secret::new)))
}

/// Returns only the fields that impersonate another user.
fn impersonation(user: &AuthInfo) -> Result<AuthInfo> {
    let info = AuthInfo {
        impersonate: nonempty(&user.impersonate).map(str::to_owned),
        impersonate_uid: nonempty(&user.impersonate_uid).map(str::to_owned),
        impersonate_groups: user.impersonate_groups.clone().filter(|groups| !groups.is_empty()),
        impersonate_user_extra: user.impersonate_user_extra.clone().filter(|extra| !extra.is_empty()),
        ..AuthInfo::default()
    };
    let has_details = info.impersonate_uid.is_some()
        || info.impersonate_groups.is_some()
        || info.impersonate_user_extra.is_some();
    ensure!(info.impersonate.is_some() || !has_details, "as-uid, as-groups and as-user-extra need `as`");
    Ok(info)
}
