//! Reloads the configuration when its file changes.

use super::{Config, ConfigError};
use prometheus::IntGauge;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Interval between reads of the file.
const INTERVAL: Duration = Duration::from_secs(2);

/// Publishes each new valid content of the configuration's file. After an invalid one the last valid one stays in force,
/// and `is_valid` is 0. Never returns.
pub(crate) async fn follow(config: watch::Sender<Arc<Config>>, is_valid: IntGauge) {
    is_valid.set(1);
    log_warnings(&config.borrow());
    let source = config.borrow().source.clone();
    let Some((path, text)) = source else { return std::future::pending().await };
    let mut applied = Some(text.clone());
    let mut previous = Some(text);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let read = tokio::fs::read(&path).await.map(base::config_file::to_text);
        let text = read.as_ref().ok().cloned();
        // A file that is being written can be valid and incomplete: it has to be the same twice.
        if std::mem::replace(&mut previous, text.clone()) != text || applied == text {
            continue;
        }
        applied = text;
        let parsed = read.map_err(ConfigError::from).and_then(|text| Config::parse(&text));
        is_valid.set(parsed.is_ok().into());
        match parsed {
            Ok(new) => {
                tracing::info!(path = %path.display(), "scheduler configuration reloaded");
                log_warnings(&new);
                config.send_replace(Arc::new(new));
            }
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "invalid scheduler configuration: keeping the last valid one");
            }
        }
    }
}

fn log_warnings(config: &Config) {
    config.warnings.iter().for_each(|warning| tracing::warn!("scheduler configuration: {warning}"));
}
