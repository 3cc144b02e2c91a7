//! The server and the user of a context.

use anyhow::{Context, Result, ensure};
use client::{Endpoints, Trust};
use https::{Url, redact_password};
use kube::config::{self, AuthInfo, ExecAuthCluster};

use crate::fields::{nonempty, read_pem};
use crate::route::{self, Route};
use crate::user::User;

/// The addresses of a cluster, and the credentials for it.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) url: String,
    /// In the order of preference; at least one.
    pub(crate) routes: Vec<Route>,
    pub(crate) trust: Trust,
    pub(crate) ca_pem: Option<String>,
    pub(crate) user: User,
    pub(crate) wants_compression: bool,
}

impl Cluster {
    pub(crate) fn new(cluster: config::Cluster, user: AuthInfo) -> Result<Self> {
        let url = cluster.server.clone().unwrap_or_default();
        let server = parse_server(&url)?;
        let proxy = route::select_proxy(nonempty(&cluster.proxy_url), &server)?;
        let tls_server_name = nonempty(&cluster.tls_server_name).map(str::to_owned);
        let (data, file) = (&cluster.certificate_authority_data, &cluster.certificate_authority);
        let ca_pem = read_pem("certificate-authority", nonempty(data), nonempty(file))?;
        let uses_tls = server.scheme() == "https";
        let is_insecure = uses_tls && cluster.insecure_skip_tls_verify == Some(true);
        ensure!(
            !is_insecure || ca_pem.is_none(),
            "insecure-skip-tls-verify and certificate-authority are both set: remove one"
        );
        let trust = match ca_pem {
            Some(_) => Trust::Ca,
            None if is_insecure => Trust::Anyone,
            None => Trust::MachineCas,
        };
        let wants_compression = cluster.disable_compression != Some(true);
        let user = if uses_tls {
            User::new(user, cluster_info(cluster, ca_pem.as_deref())?)?
        } else {
            User::without_credentials(user)?
        };
        let routes = vec![Route { server, proxy, tls_server_name }];
        Ok(Self { url, routes, trust, ca_pem, user, wants_compression })
    }

    /// Returns the cluster for a CA and a client certificate that come from no kubeconfig. It is reached without a proxy.
    pub fn from_keys(Endpoints { urls, ca_pem, identity, .. }: Endpoints) -> Result<Self> {
        let url = urls.first().context("no server given")?.clone();
        ensure!(url.starts_with("https://"), "server {:?} is not an https:// URL", redact_password(&url));
        let routes = urls.iter().map(|url| parse_server(url).map(Route::direct)).collect::<Result<_>>()?;
        let user = User::from_certificate(identity);
        Ok(Self { url, routes, trust: Trust::Ca, ca_pem: Some(ca_pem), user, wants_compression: true })
    }

    /// Returns the URL of the server.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn ca_pem(&self) -> Option<&str> {
        self.ca_pem.as_deref()
    }

    /// Returns the user's client certificate as PEM, unless a plugin supplies it.
    pub fn client_certificate(&self) -> Option<&str> {
        self.user.certificate.as_ref().map(|(certificate, _)| certificate.as_str())
    }

    /// Returns whether the URL is not enough to reach the server: it needs a proxy, or another name for TLS.
    pub fn is_indirect(&self) -> bool {
        self.routes.iter().any(|route| route.proxy.is_some() || route.tls_server_name.is_some())
    }

    /// Adds a server of the same cluster, which is reached without a proxy if the earlier ones do not answer. Does nothing if
    /// the kubeconfig names a front end: with `proxy-url`, a path or plain HTTP.
    pub fn add_server(&mut self, url: &str) -> Result<()> {
        let server = parse_server(url)?;
        let Route { server: first, proxy, .. } = &self.routes[0];
        let has_proxy_url = proxy.as_ref().is_some_and(|proxy| proxy.setting == route::PROXY_URL);
        let is_front_end = has_proxy_url || first.scheme() != "https" || first.path() != "/";
        let is_known = self.routes.iter().any(|route| route.server == server && route.proxy.is_none());
        if !is_front_end && !is_known {
            self.routes.push(Route::direct(server));
        }
        Ok(())
    }

    /// Moves the first `count` servers to the end of the order in which they are tried.
    pub fn rotate_servers(&mut self, count: usize) {
        let first = count % self.routes.len();
        self.routes.rotate_left(first);
    }
}

fn parse_server(text: &str) -> Result<Url> {
    let is_usable = |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
    Url::parse(text).ok().filter(is_usable).with_context(|| {
        format!("server {:?} must begin with https:// or http://, and have no login", redact_password(text))
    })
}

/// Returns the cluster as a plugin with `provideClusterInfo` gets it.
fn cluster_info(cluster: config::Cluster, ca_pem: Option<&str>) -> Result<ExecAuthCluster> {
    let without_ca =
        config::Cluster { certificate_authority: None, certificate_authority_data: None, ..cluster };
    let info = ExecAuthCluster::try_from(&without_ca)?;
    Ok(ExecAuthCluster { certificate_authority_data: ca_pem.map(Vec::from), ..info })
}
