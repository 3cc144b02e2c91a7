//! Options of `trireme agent` for the logs of removed pods. In the configuration file they are below `logs`.

use agent::AgentConfig;
use anyhow::{Context, Result};
use api::formats::settings::{plausible_size, size};
use serde::Deserialize;

#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[group(id = "logs")]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LogOptions {
    /// Disk space for the logs of removed pods and containers; 0 removes them at once [default: 512Mi].
    #[arg(long, value_name = "SIZE")]
    log_retention_size: Option<String>,
    /// Age at which these logs are removed [default: 7d].
    #[arg(long, value_name = "DURATION")]
    log_retention_age: Option<String>,
    /// Absolute path of a shared directory, or a bucket, to which all container logs are copied.
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX")]
    log_archive: Option<String>,
}

impl LogOptions {
    /// Validates the options and writes them to the agent's configuration.
    pub fn apply(&self, config: &mut AgentConfig) -> Result<()> {
        if let Some(text) = &self.log_retention_size {
            config.log_retention.max_bytes =
                size(text).and_then(|bytes| plausible_size(bytes, 64)).context("--log-retention-size")?;
        }
        if let Some(text) = &self.log_retention_age {
            config.log_retention.max_age = terminal::duration::parse(text).context("--log-retention-age")?;
        }
        config.log_archive =
            self.log_archive.as_deref().map(crate::support::log_archive::open).transpose()?;
        Ok(())
    }
}
