//! Credentials of a node: loaded from its data directory, or requested with a join token.

use std::path::Path;
use std::time::{Duration, SystemTime};

use agent::contact::credentials::{self, Credentials, credentials_dir, expired_at};
use anyhow::{Context, Result, bail};
use base::Version;
use pki::{self, JoinToken};

use super::options::Settings;
use host::process::record::ProcessRecord;

/// Time for which a restarted agent waits for a server to check its CA. The deadlines of fenced pods are running meanwhile.
const RESTART_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which an agent without running pods waits for a server to accept or refuse its expired certificate.
const EXPIRY_CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const EXPIRY_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// Remedy for a node without valid credentials.
const NEW_TOKEN: &str = "create a token with `trireme admin token create --role node`";

/// Returns a client with the credentials of the node in `data_dir`, which may read its own Node and Lease.
pub fn node_client(data_dir: &Path, urls: Vec<String>) -> Result<kube::Client> {
    let stored =
        credentials::load(&credentials_dir(data_dir))?.context("the node has not joined a cluster")?;
    let identity = Some((stored.client.cert_pem, stored.client.key_pem));
    Ok(client::connect(client::Endpoints {
        urls,
        ca_pem: stored.ca_pem,
        trust: client::Trust::CaAtAnyTime,
        identity,
        token: None,
        ..Default::default()
    })?)
}

/// Refuses the first start of this release if it is two or more ahead of the servers. Without a response, the agent starts.
pub async fn check_release_of_servers(settings: &Settings) -> Result<()> {
    let last = ProcessRecord::read(&settings.data_dir);
    if last.as_ref().is_some_and(|last| Version::parse(&last.release) == Some(Version::current())) {
        return Ok(());
    }
    let client =
        node_client(&settings.data_dir, last.map_or_else(|| settings.join.clone(), |last| last.urls))?;
    let Ok(Ok(server)) = tokio::time::timeout(RESTART_CHECK_TIMEOUT, client.apiserver_version()).await else {
        return Ok(());
    };
    let Some(release) = api::trireme_version(&server.git_version) else { return Ok(()) };
    Version::current().check_beside(release).context("the servers are too old")
}

/// Returns the name in the node's certificate, if the settings have another one.
fn other_name(settings: &Settings) -> Option<String> {
    credentials::joined_name(&settings.data_dir).filter(|joined| *joined != settings.name)
}

/// Refuses another name than that of the node's certificate, unless the agent can join again and has nothing to lose: the
/// servers may have refused its first name.
pub fn check_name(settings: &Settings) -> Result<()> {
    let has_run = ["pods", "network"].iter().any(|dir| settings.data_dir.join(dir).exists());
    match other_name(settings) {
        Some(joined) if has_run || settings.token.is_none() => bail!(
            "{} belongs to the node {joined:?}, which cannot be renamed to {:?}. Remove `name` or set --name {joined}. To \
             replace it by a new node, drain and delete it, run `trireme reset`, and join again",
            settings.data_dir.display(),
            settings.name
        ),
        _ => Ok(()),
    }
}

/// Loads the node's credentials, or requests new ones with the join token.
pub async fn load_or_join(settings: &Settings, has_running_pods: bool) -> Result<Credentials> {
    let dir = credentials_dir(&settings.data_dir);
    let damaged = || format!("load the credentials in {0}: to join again, remove {0}", dir.display());
    if let Some(stored) = credentials::load(&dir).with_context(damaged)? {
        let Some(reason) = rejection(settings, &stored, has_running_pods).await else { return Ok(stored) };
        if settings.token.is_none() {
            tracing::error!("{reason}: {NEW_TOKEN}, and start this node with it");
            return Ok(stored);
        }
        tracing::warn!("{reason}: joining again with the token");
    }
    let Some(token) = &settings.token else {
        bail!("joining requires a token: {NEW_TOKEN}, and set --token or --token-file");
    };
    let token: JoinToken = token.expose().parse().context("invalid join token")?;
    let ca_pem = pki::pinned_ca(&settings.join, &token).await.context("join the cluster")?;
    let client = client::connect(client::Endpoints {
        urls: settings.join.clone(),
        ca_pem: ca_pem.clone(),
        trust: client::Trust::CaAtAnyTime,
        identity: None,
        token: Some(token.bearer().into()),
        ..Default::default()
    })?;
    let joined = credentials::join(&client, &ca_pem, &settings.name, &dir).await;
    joined.with_context(|| format!("join the cluster (if the token has expired: {NEW_TOKEN})"))
}

/// Returns the reason why the servers reject these credentials, if it can be determined.
async fn rejection(settings: &Settings, stored: &Credentials, has_running_pods: bool) -> Option<String> {
    if let Some(joined) = other_name(settings) {
        return Some(format!("the client certificate is that of the node {joined:?}"));
    }
    if let Some(expiry) = expired_at(stored, SystemTime::now()) {
        // This machine's clock may be wrong, and servers renew expired certificates: only their refusal counts.
        let limit = if has_running_pods || settings.token.is_none() {
            RESTART_CHECK_TIMEOUT
        } else {
            EXPIRY_CHECK_TIMEOUT
        };
        if tokio::time::timeout(limit, is_refused(settings)).await.unwrap_or(false) {
            return Some(format!("the client certificate of this node expired at {expiry}"));
        }
    }
    let token: JoinToken = settings.token.as_ref()?.expose().parse().ok()?;
    if contains_pinned_ca(&stored.ca_pem, &token) {
        return None;
    }
    // The token may pin a CA that has been rotated out since; only a server can confirm that.
    let limit = if has_running_pods { RESTART_CHECK_TIMEOUT } else { Duration::MAX };
    tokio::time::timeout(limit, pki::pinned_ca(&settings.join, &token)).await.ok()?.ok()?;
    Some("this node does not have the current CA of the servers".to_owned())
}

/// Waits for a server, and returns whether it refuses the stored certificate.
async fn is_refused(settings: &Settings) -> bool {
    let Ok(client) = node_client(&settings.data_dir, settings.join.clone()) else { return true };
    loop {
        match client.apiserver_version().await {
            Ok(_) => return false,
            Err(kube::Error::Api(status)) if status.code < 500 => return status.code == 401,
            Err(_) => tokio::time::sleep(EXPIRY_CHECK_PAUSE).await,
        }
    }
}

/// Returns whether the CA bundle contains the CA that the token pins.
fn contains_pinned_ca(bundle: &str, token: &JoinToken) -> bool {
    let mut certificates = bundle.split_inclusive("-----END CERTIFICATE-----");
    certificates.any(|pem| pki::ca_hash(pem).is_ok_and(|hash| hash == token.ca_hash))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pki::Pki;

    use super::*;

    fn issue_credentials(pki: &Pki) -> Credentials {
        let issued = pki.issue_client("system:node:n1", &["system:nodes"]).unwrap();
        let client = credentials::Identity { cert_pem: issued.cert_pem, key_pem: issued.key_pem };
        Credentials { ca_pem: pki.ca_pem(), client, serving: None }
    }

    #[test]
    fn credentials_expire_with_their_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let stored = issue_credentials(&Pki::create(dir.path()).unwrap());
        let day = Duration::from_secs(86_400);
        for (days, expected) in [(0, false), (364, false), (366, true)] {
            let expired = expired_at(&stored, SystemTime::now() + day * days).is_some();
            assert_eq!(expired, expected, "after {days} days");
        }
    }

    #[test]
    fn a_node_keeps_the_name_with_which_it_has_joined() {
        let dir = tempfile::tempdir().unwrap();
        let stored = issue_credentials(&Pki::create(&dir.path().join("server")).unwrap());
        let data_dir = dir.path().join("agent");
        let files = credentials_dir(&data_dir);
        std::fs::create_dir_all(&files).unwrap();
        std::fs::write(files.join("ca.crt"), stored.ca_pem).unwrap();
        std::fs::write(files.join("client.pem"), stored.client.cert_pem + stored.client.key_pem.expose())
            .unwrap();
        let start = |keys: &str| {
            let text = format!(
                "nodeIp: 192.0.2.7\njoin: https://192.0.2.1:6443\ndataDir: {}\n{keys}",
                data_dir.display()
            );
            let options: super::super::options::Options = crate::support::config::parse(&text).unwrap();
            let settings = options.resolve().unwrap();
            check_name(&settings).map(|()| settings.name).map_err(|error| error.to_string())
        };
        assert_eq!(start("").unwrap(), "n1");
        assert_eq!(start("name: n1").unwrap(), "n1");
        assert!(start("name: n2").unwrap_err().contains("--name n1"));
        assert_eq!(start("name: n2\ntoken: t").unwrap(), "n2", "it has never run, and joins again");
        std::fs::create_dir(data_dir.join("pods")).unwrap();
        assert!(start("name: n2\ntoken: t").unwrap_err().contains("trireme reset"));
    }

    #[test]
    fn a_token_is_matched_with_every_ca_of_the_bundle() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [own, other] = dirs.each_ref().map(|dir| Pki::create(dir.path()).unwrap());
        let bundle = own.ca_pem() + &other.ca_pem();
        let first = JoinToken::generate(own.ca_hash());
        let second = JoinToken::generate(other.ca_hash());
        for (bundle, token, expected) in
            [(&own.ca_pem(), &first, true), (&own.ca_pem(), &second, false), (&bundle, &second, true)]
        {
            assert_eq!(contains_pinned_ca(bundle, token), expected);
        }
    }
}
