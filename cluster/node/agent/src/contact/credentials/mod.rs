//! Credentials of the node: its client certificate, and the serving certificate of the agent's API.
//!
//! Both are issued for certificate signing requests, as for a kubelet: the first client certificate with a join token
//! ([`join`]), all others with the previous certificate ([`CertificateManager`]). Private keys are generated here and
//! never leave the node. A certificate is renewed after a third of its lifetime, and at once when the cluster's CA is
//! replaced. The trusted CAs come from `kube-system/kube-root-ca.crt`. Open connections and the listener switch to new
//! credentials without interruption. An annotation of the Node lists the trusted CAs and the certificates in use; the
//! rotation of the CAs waits for it, and the servers accept a certificate outside of its dates only if it is listed there.
//!
//! - `files`: storage; `request`: certificate signing requests; `metrics`; this file: renewal

mod files;
mod metrics;
mod request;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::well_known::ROOT_CA_CONFIG_MAP;
use base::{Backoff, Secret};
use client::{Api, Cache, Changes, Endpoints};
use futures::StreamExt;
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::common::clock_steps::ClockSteps;
use files::CertificateInfo;
pub use files::{
    Credentials, FilesError, Identity, credentials_dir, expired_at, has_joined, joined_name, load,
    may_need_token,
};
pub use metrics::CertificateMetrics;
pub use request::RequestError;
use request::{CLIENT, SERVING, obtain};

/// Annotation of the Node, and ConfigMap of the trusted CAs.
const ANNOTATION: &str = "trireme.io/certificates";
const PAUSE: Duration = Duration::from_secs(1);
/// Delays after failed renewals.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(2), Duration::from_secs(60));
/// Time for which a joining node retries while the servers are unreachable or busy.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest interval between two checks of the certificates' expiry, because the clock may be set.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Interval of renewals while new certificates are due at once, because this clock and that of the signer differ.
const WRONG_CLOCK_INTERVAL: Duration = Duration::from_secs(600);
const METRICS_INTERVAL: Duration = Duration::from_secs(60);

/// Error of obtaining a node's credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// They cannot be stored or read.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The cluster issued none.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Requests the node's first client certificate, with a client that authenticates with a join token, and stores it in
/// `dir`.
///
/// # Errors
/// The cluster refuses or does not answer; a file cannot be written.
pub fn join<'a>(
    client: &'a kube::Client,
    ca_pem: &'a str,
    node_name: &'a str,
    dir: &'a Path,
) -> BoxFuture<'a, Result<Credentials, CredentialsError>> {
    Box::pin(async move {
        let deadline = tokio::time::Instant::now() + JOIN_TIMEOUT;
        let identity = loop {
            match obtain(client, node_name, &CLIENT, &[]).await {
                Err(error) if error.is_transient() && tokio::time::Instant::now() < deadline => {
                    tracing::warn!(%error, "client certificate not issued, retrying");
                    tokio::time::sleep(PAUSE).await;
                }
                result => break result?,
            }
        };
        let credentials = Credentials { ca_pem: ca_pem.to_owned(), client: identity, serving: None };
        credentials.store(dir)?;
        Ok(credentials)
    })
}

/// Certificates of the agent's HTTPS server, as PEM.
#[derive(Clone, Debug)]
pub struct ServingIdentity {
    pub cert_pem: String,
    pub key_pem: Secret,
    /// CA of the client certificates: the cluster's CA.
    pub client_ca_pem: String,
}

/// Renews a node's certificates.
pub struct CertificateManager {
    pub node_name: String,
    pub addresses: Vec<IpAddr>,
    /// Directory of the stored credentials.
    pub dir: PathBuf,
    pub client: kube::Client,
    /// Receives new credentials for connections to the API servers.
    pub endpoints: watch::Sender<Endpoints>,
    /// Receives new certificates for the agent's HTTPS server.
    pub serving: watch::Sender<Option<ServingIdentity>>,
    pub credentials: Credentials,
    pub metrics: CertificateMetrics,
}

/// Certificates for the agent's HTTPS server; `None` before the first serving certificate is issued.
#[must_use]
pub fn serving_identity(credentials: &Credentials) -> Option<ServingIdentity> {
    credentials.serving.as_ref().map(|identity| ServingIdentity {
        cert_pem: identity.cert_pem.clone(),
        key_pem: identity.key_pem.clone(),
        client_ca_pem: credentials.ca_pem.clone(),
    })
}

/// Renewal time of a certificate: after a third of its lifetime.
fn renewal(certificate: &CertificateInfo) -> Timestamp {
    let life = certificate.not_after.duration_since(certificate.not_before);
    let third = life.checked_div(3).unwrap_or(SignedDuration::ZERO);
    certificate.not_before.saturating_add(third).unwrap_or(certificate.not_after)
}

/// Returns whether a certificate must be renewed: its renewal time has come, the issuing CA has changed, or it is not
/// valid yet because the clock of the issuing server was ahead.
fn is_due(certificate: &CertificateInfo, issuing: &str, now: Timestamp) -> bool {
    now < certificate.not_before || now >= renewal(certificate) || certificate.issuer != issuing
}

impl CertificateManager {
    /// Renews certificates until `stop` is cancelled.
    pub fn run(mut self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.keep_up_to_date() => {}
                () = stop.cancelled() => {}
            }
        })
    }

    async fn keep_up_to_date(&mut self) {
        let maps: Api<ConfigMap> = Api::namespaced(self.client.clone(), "kube-system");
        let root_ca = Cache::builder(maps).named(ROOT_CA_CONFIG_MAP).consistent().start();
        let mut changes = root_ca.changes();
        let mut backoff = BACKOFF;
        let mut clock_steps = ClockSteps::from_now();
        loop {
            let sleep = match self.renew_due().await {
                Ok(next) => {
                    backoff.reset();
                    next
                }
                Err(error) => {
                    tracing::warn!(%error, "the node's credentials are not up to date");
                    backoff.next_delay()
                }
            };
            let update_metrics = async {
                loop {
                    self.metrics.update(&self.credentials);
                    tokio::time::sleep(METRICS_INTERVAL).await;
                }
            };
            let bundle = tokio::select! {
                bundle = next_bundle(&mut changes) => bundle,
                () = update_metrics => continue,
                () = clock_steps.wait() => continue,
                () = tokio::time::sleep(sleep) => continue,
            };
            if let Err(error) = self.set_ca(bundle) {
                tracing::error!(%error, "new CAs of the cluster not stored");
            }
        }
    }

    /// Trusts the cluster's current CAs.
    fn set_ca(&mut self, bundle: String) -> Result<(), CredentialsError> {
        if bundle == self.credentials.ca_pem {
            return Ok(());
        }
        files::describe_all(&bundle)?;
        tracing::info!("the cluster's CAs have changed");
        self.credentials.ca_pem = bundle;
        self.publish()
    }

    /// Stores the credentials and puts them to use.
    fn publish(&self) -> Result<(), CredentialsError> {
        self.credentials.store(&self.dir)?;
        let Credentials { ca_pem, client, .. } = &self.credentials;
        self.endpoints.send_modify(|endpoints| {
            endpoints.ca_pem.clone_from(ca_pem);
            endpoints.identity = Some((client.cert_pem.clone(), client.key_pem.clone()));
        });
        self.serving.send_replace(serving_identity(&self.credentials));
        Ok(())
    }

    /// Renews certificates that are due. Returns the time until the next check.
    async fn renew_due(&mut self) -> Result<Duration, CredentialsError> {
        // The current credentials already count for the CA rotation, even if a renewal fails.
        self.annotate_node(None).await?;
        let now = Timestamp::now();
        let issuing = files::describe_all(&self.credentials.ca_pem)?.swap_remove(0).subject;
        if is_due(&self.credentials.client.info()?, &issuing, now) {
            let identity = obtain(&self.client, &self.node_name, &CLIENT, &[]).await;
            let identity = identity.inspect_err(|_| self.metrics.renew_errors[0].inc())?;
            // The certificate on the disk is listed at every moment, so a power cut cannot lock the node out.
            self.annotate_node(Some(&identity)).await?;
            let previous = std::mem::replace(&mut self.credentials.client, identity);
            if let Err(error) = self.publish() {
                self.credentials.client = previous;
                return Err(error);
            }
            tracing::info!("the node has a new client certificate");
        }
        let serving = self.credentials.serving.as_ref().map(Identity::info).transpose()?;
        let has_moved =
            self.credentials.serving.as_ref().is_some_and(|identity| !identity.covers(&self.addresses));
        if has_moved || serving.is_none_or(|certificate| is_due(&certificate, &issuing, now)) {
            let identity = obtain(&self.client, &self.node_name, &SERVING, &self.addresses).await;
            self.credentials.serving = Some(identity.inspect_err(|_| self.metrics.renew_errors[1].inc())?);
            self.publish()?;
            tracing::info!("the node has a new serving certificate");
        }
        self.annotate_node(None).await?;
        let client = self.credentials.client.info()?;
        let serving = self.credentials.serving.as_ref().map(Identity::info).transpose()?;
        let now = Timestamp::now();
        let mut both = [Some(&client), serving.as_ref()].into_iter().flatten();
        if let Some(new) = both.find(|new| new.issuer == issuing && is_due(new, &issuing, now)) {
            tracing::warn!(%now, valid_from = %new.not_before, "the clocks of this node and of a server differ");
            return Ok(WRONG_CLOCK_INTERVAL);
        }
        let mut next = renewal(&client);
        for certificate in [Some(&client), serving.as_ref()].into_iter().flatten() {
            // The signing server may have learned of the new CA later than this node.
            let at = if certificate.issuer == issuing { renewal(certificate) } else { now };
            next = next.min(at);
        }
        let left = Duration::try_from(next.duration_since(Timestamp::now())).unwrap_or_default();
        Ok(left.clamp(PAUSE, MAX_CHECK_INTERVAL))
    }

    /// Lists the trusted CAs and the certificates in use in the Node's annotation, and the `next` client certificate.
    async fn annotate_node(&self, next: Option<&Identity>) -> Result<(), CredentialsError> {
        let trusts: Vec<String> =
            files::describe_all(&self.credentials.ca_pem)?.into_iter().map(|c| c.fingerprint).collect();
        let mut certificates = vec![self.credentials.client.info()?.with_usage("client of the servers")];
        if let Some(next) = next {
            certificates.push(next.info()?.with_usage("next client of the servers"));
        }
        if let Some(serving) = &self.credentials.serving {
            certificates.push(serving.info()?.with_usage("node's API"));
        }
        let value = json!({"trusts": trusts, "certificates": certificates}).to_string();
        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: value}}}));
        let nodes: Api<Node> = Api::all(self.client.clone());
        match nodes.patch(&self.node_name, &PatchParams::default(), &patch).await {
            Ok(_) => Ok(()),
            // Not registered yet. Written with the serving certificate, which also requires the Node.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(RequestError::from(error).into()),
        }
    }
}

/// Returns the next CA bundle that the cluster publishes.
async fn next_bundle(changes: &mut Changes<ConfigMap>) -> String {
    loop {
        let change = changes.next().await.expect("the caller holds the cache");
        if let Some(bundle) = change.new.as_ref().and_then(|map| map.data.as_ref()?.get("ca.crt")) {
            return bundle.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn joining_is_retried_until_a_server_refuses_it() {
        let mut responses = [None, Some(503), Some(403)].into_iter();
        let service = tower::service_fn(move |_| {
            let response = responses.next().expect("no request after a refusal").map(|code: u16| {
                let status = json!({"kind": "Status", "status": "Failure", "code": code, "message": format!("code {code}")});
                let body = kube::client::Body::from(status.to_string().into_bytes());
                http::Response::builder().status(code).body(body).unwrap()
            });
            std::future::ready(response.ok_or_else(|| std::io::Error::other("unreachable")))
        });
        let client = kube::Client::new(service, "default");
        let dir = tempfile::tempdir().unwrap();
        let error = join(&client, "", "n1", dir.path()).await.expect_err("refused");
        assert!(error.to_string().contains("code 403"), "{error}");
    }

    #[test]
    fn certificates_are_renewed_after_a_third_of_their_lifetime_or_with_a_new_ca() {
        let day = |n: i64| Timestamp::from_second(1_700_000_000 + n * 86_400).unwrap();
        let certificate = CertificateInfo {
            usage: String::new(),
            subject: "system:node:n1".into(),
            issuer: "kubernetes".into(),
            not_before: day(0),
            not_after: day(300),
            fingerprint: String::new(),
        };
        assert!(!is_due(&certificate, "kubernetes", day(99)));
        assert!(is_due(&certificate, "kubernetes", day(100)));
        assert!(is_due(&certificate, "kubernetes-new", day(1)));
        assert!(is_due(&certificate, "kubernetes", day(-1)));
    }
}
