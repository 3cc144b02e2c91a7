//! Kubeconfig files that configure the server's webhooks.

use std::path::{Path, PathBuf};

use pki::{Access, KubeconfigError as FileError};

use super::{OutboundClient, Trust, TrustError};

/// Reason why a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path}: {field} is not supported")]
    Unsupported { path: PathBuf, field: &'static str },
    #[error("{path}: {source}")]
    Trust { path: PathBuf, source: TrustError },
}

/// Returns the server URL of a kubeconfig and a client for it.
pub fn from_file(path: &Path) -> Result<(String, OutboundClient), KubeconfigError> {
    let access = Access::read(path)?;
    if let Some(field) = access.unsupported.first() {
        return Err(KubeconfigError::Unsupported { path: path.to_owned(), field });
    }
    let Access { server, ca_pem, server_name, client, token, .. } = access;
    let trust = Trust { roots: ca_pem, client, server_name, bearer: token };
    let outbound = OutboundClient::new(&trust)
        .map_err(|source| KubeconfigError::Trust { path: path.to_owned(), source })?;
    Ok((server, outbound))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_with_unsupported_fields_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hook.kubeconfig");
        let text = "current-context: c\ncontexts: [{name: c, context: {cluster: a}}]\n\
                    clusters: [{name: a, cluster: {server: 'https://hook', insecure-skip-tls-verify: true}}]\n";
        std::fs::write(&path, text).unwrap();
        let error = from_file(&path).err().unwrap().to_string();
        assert!(error.ends_with("hook.kubeconfig: insecure-skip-tls-verify is not supported"), "{error}");
    }
}
