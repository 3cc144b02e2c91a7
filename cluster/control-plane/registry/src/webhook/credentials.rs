//! Credentials for admission webhooks: a kubeconfig whose users have the names of the webhooks' servers.

use std::collections::BTreeMap;
use std::path::Path;

use pki::{Credentials, KubeconfigError, read_users};

/// Port of HTTPS, which names may omit.
const HTTPS: u16 = 443;

/// Credentials by server: `HOST:PORT`, `HOST` for port 443, with `*` for the first parts of the host, or `*` alone. The
/// empty name belongs to the current context, which applies to all other servers.
#[derive(Clone, Debug, Default)]
pub struct WebhookCredentials(BTreeMap<String, Credentials>);

impl WebhookCredentials {
    /// Reads the kubeconfig.
    pub fn read(path: &Path) -> Result<Self, KubeconfigError> {
        Ok(Self(read_users(path)?))
    }

    /// Returns the credentials for a server.
    pub(super) fn of(&self, host: &str, port: u16) -> Option<&Credentials> {
        names(host, port).iter().find_map(|name| self.0.get(name))
    }
}

/// Returns the names that apply to a server, the most specific one first.
fn names(host: &str, port: u16) -> Vec<String> {
    let with_stars = |server: String| {
        let parts: Vec<&str> = server.split('.').collect();
        let starred = (1..parts.len()).map(|skipped| format!("*.{}", parts[skipped..].join(".")));
        std::iter::once(server.clone()).chain(starred).collect::<Vec<_>>()
    };
    let mut names = with_stars(https::authority(host, port));
    if port == HTTPS {
        names.extend(with_stars(host.to_owned()));
    }
    names.extend(["*".to_owned(), String::new()]);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_name_applies() {
        let expected =
            ["hook.ns.svc:443", "*.ns.svc:443", "*.svc:443", "hook.ns.svc", "*.ns.svc", "*.svc", "*", ""];
        assert_eq!(names("hook.ns.svc", 443), expected);
        assert_eq!(names("hook", 8443), ["hook:8443", "*", ""]);
    }
}
