//! Options of `trireme server` for the console, the log archive and tracing.

use anyhow::Result;
use api::formats::settings::switch;
use serde::{Deserialize, Serialize};

use crate::support::config::check_tracing_endpoint;

#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize)]
#[group(skip)]
#[serde(rename_all = "camelCase")]
#[command(next_help_heading = "Console, logs and traces")]
pub(crate) struct ObservabilityOptions {
    /// Serve the web console at /console [default: true].
    #[arg(long, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    console: Option<bool>,
    /// Name of the cluster on each page of the console. It is visible without signing in [default: only its address].
    #[arg(long, value_name = "NAME")]
    console_cluster_name: Option<String>,
    /// URL of the OIDC provider with which users sign in to the console.
    #[arg(long, value_name = "URL")]
    console_oidc_issuer_url: Option<String>,
    /// Client ID of the console at that provider. Its ID tokens must be ones that the server accepts.
    #[arg(long, value_name = "ID")]
    console_oidc_client_id: Option<String>,
    /// Scopes that the console requests [default: openid email profile].
    #[arg(long, value_name = "SCOPES")]
    console_oidc_scopes: Option<String>,
    /// Directory or bucket in which agents archive container logs. Searches then include it.
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX")]
    log_archive: Option<String>,
    /// OTLP/HTTP receiver of traces, such as `http://collector:4318` [default: no tracing].
    #[arg(long, value_name = "URL")]
    tracing_endpoint: Option<String>,
    /// Requests per million that begin a trace. Those with a sampled `traceparent` header always do [default: 0].
    #[arg(long, value_name = "N")]
    tracing_sampling_rate_per_million: Option<u32>,
}

impl ObservabilityOptions {
    /// Refuses invalid and incomplete options.
    pub fn validate(&self) -> Result<()> {
        anyhow::ensure!(
            self.console_oidc_issuer_url.is_some() == self.console_oidc_client_id.is_some(),
            "--console-oidc-issuer-url and --console-oidc-client-id require each other"
        );
        let is_https = self.console_oidc_issuer_url.as_ref().is_none_or(|url| url.starts_with("https://"));
        anyhow::ensure!(is_https, "--console-oidc-issuer-url must begin with https://");
        self.log_archive.as_deref().map(crate::support::log_archive::open).transpose()?;
        check_tracing_endpoint(self.tracing_endpoint.as_deref())?;
        let rate = self.tracing_sampling_rate_per_million.unwrap_or(0);
        anyhow::ensure!(rate <= 1_000_000, "--tracing-sampling-rate-per-million must be at most 1000000");
        Ok(())
    }

    pub fn apply(&self, name: &str, config: &mut apiserver::Config) -> Result<()> {
        if let Some(url) = &self.tracing_endpoint {
            observe::trace::start(
                url,
                "apiserver",
                name,
                self.tracing_sampling_rate_per_million.unwrap_or(0),
            )
            .map_err(|reason| anyhow::anyhow!("invalid --tracing-endpoint {url:?}: {reason}"))?;
        }
        config.log_archive =
            self.log_archive.as_deref().map(crate::support::log_archive::open).transpose()?;
        if self.console != Some(false) {
            let settings = serde_json::json!({
                "name": self.console_cluster_name,
                "issuer": self.console_oidc_issuer_url,
                "clientId": self.console_oidc_client_id,
                "scopes": self.console_oidc_scopes.as_deref().unwrap_or("openid email profile"),
            });
            config.console = web_console::FILES.iter().map(|(name, text)| (*name, (*text).into())).collect();
            config.console.push(("settings.json", settings.to_string().into()));
        }
        Ok(())
    }
}
