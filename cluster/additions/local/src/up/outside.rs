//! The cluster's way to the outside: records the user's settings for it, and tries it while the cluster starts.

use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use https::{HttpsError, Url};

use crate::balancer::{Outbound, SERVER_USER};
use crate::local_cluster::layout::{Cluster, Files};
use host::user_settings::docker::{self, HUB, HUB_HOST};
use host::user_settings::{UserSettings, registries};
use host::{caller, data_dir, private_files};

/// The longest time for which the trial can delay `up`.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Servers reach these networks, among them the cluster's own, without the gateway.
const PRIVATE_NETWORKS: &str = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7";

/// Records the caller's settings, which the running daemons use from now on.
pub fn record_settings(files: &Files, cluster: &Cluster) -> Result<()> {
    let mut settings = UserSettings::from_caller();
    settings.registries.clone_from(&cluster.setup.registries);
    settings.logins.clone_from(&cluster.setup.logins);
    settings.named_registries.clone_from(&cluster.insecure_registries);
    private_files::write(&files.user_settings(), &serde_json::to_vec(&settings)?)
}

/// Returns the variables that send a server's requests through the balancer, which has the host's resolver and proxy.
pub fn server_environment(cluster: &Cluster) -> Vec<(&'static str, String)> {
    if !cluster.has_relay() {
        return Vec::new();
    }
    let url = cluster.gateway_url(SERVER_USER);
    vec![("HTTPS_PROXY", url.clone()), ("HTTP_PROXY", url), ("NO_PROXY", PRIVATE_NETWORKS.to_owned())]
}

/// A connection to Docker Hub or its mirrors, as a pull would open it. It sends no request.
pub struct Trial(JoinHandle<Result<Option<String>>>);

impl Trial {
    /// Starts the trial, unless the cluster is to cause no outside traffic, or pulls nothing.
    pub fn start(files: &Files, cluster: &Cluster) -> Option<Trial> {
        let outbound = Outbound { user_settings: Some(files.user_settings()), ..Outbound::default() };
        let settings = UserSettings::read(&files.user_settings());
        let attempt = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = runtime.block_on(try_registries(&outbound, &settings?));
            // The resolver may still wait for a name server.
            runtime.shutdown_background();
            result
        };
        (cluster.egress && cluster.nodes > 0).then(|| Trial(std::thread::spawn(attempt)))
    }

    /// Prints the proxy that pulls use, or why they would fail and the command that helps.
    pub fn report(self, files: &Files) {
        let error = match self.0.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the trial panicked"))) {
            Ok(proxy) => {
                return proxy.iter().for_each(|proxy| println!("Images are pulled through {proxy}."));
            }
            Err(error) => error,
        };
        let (condition, variable) = match error.downcast_ref() {
            Some(HttpsError::Certificate(_)) => ("has a CA of its own", "SSL_CERT_FILE=CA.pem"),
            _ if format!("{error:#}").contains("407 Proxy") => {
                ("has a proxy that needs a login", "HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT")
            }
            _ => ("needs a proxy, or another one", "HTTPS_PROXY=http://HOST:PORT"),
        };
        let sudo = if caller::sudo_user().is_some() { "sudo " } else { "" };
        eprintln!(
            "Images cannot be pulled from Docker Hub now: {error:#}.\nIf your network {condition}, run:\n\n    \
             {sudo}{variable} {}\n",
            data_dir::up_command(&files.root)
        );
    }
}

/// Returns the proxy of the first endpoint that answers, or the error of Docker Hub itself.
async fn try_registries(outbound: &Outbound, settings: &UserSettings) -> Result<Option<String>> {
    let registries::Registries { mirrors, hosts } = registries::read(None)?;
    let mut config = runtime::RegistryConfig { mirrors, hosts, ..Default::default() };
    registries::add_user_files(&mut config, settings)?;
    docker::complete(&mut config, settings, HUB);
    let mirrors = config.mirrors.get(HUB).or(config.mirrors.get("*")).into_iter().flatten();
    let with_scheme = |url: &str| if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
    let has_own_ca = |host: &runtime::HostConfig| host.ca_file.is_some() || host.skip_verify;
    let verifies = ![HUB, HUB_HOST, "*"].iter().filter_map(|name| config.hosts.get(*name)).any(has_own_ca);
    let mut attempts = Vec::from_iter(
        mirrors.map(|mirror| Box::pin(try_endpoint(outbound, with_scheme(&mirror.url), false))),
    );
    attempts.push(Box::pin(try_endpoint(outbound, with_scheme(HUB_HOST), verifies)));
    Ok(futures::future::select_ok(attempts).await?.0)
}

async fn try_endpoint(outbound: &Outbound, url: String, verifies: bool) -> Result<Option<String>> {
    let url = Url::parse(&url).with_context(|| format!("invalid mirror {url:?}"))?;
    let proxy = outbound.proxy(&url)?.map(|proxy| proxy.description);
    let attempt = async {
        let stream = outbound.connect(&url, None).await?;
        if verifies {
            https::dial::secure(stream, HUB_HOST, https::Roots::machine()).await?;
        }
        anyhow::Ok(())
    };
    let silence = || {
        let through = proxy.iter().map(|proxy| format!(" through {proxy}")).collect::<String>();
        format!("no response from {}{through} within {} s", url.authority(), TRIAL_TIMEOUT.as_secs())
    };
    tokio::time::timeout(TRIAL_TIMEOUT, attempt).await.ok().with_context(silence)??;
    Ok(proxy)
}
