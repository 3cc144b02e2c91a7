//! Enabled parts of a server: `--controllers` and `--runtime-config`.

use anyhow::{Result, anyhow};
use apiserver::RuntimeConfig;
use controllers::Selection;

use super::Options;

pub(crate) struct Switches {
    pub controllers: Selection,
    runtime_config: RuntimeConfig,
}

impl Switches {
    /// Validates the options.
    pub(crate) fn resolve(options: &Options) -> Result<Self> {
        let mut names = options.controllers.clone().unwrap_or(vec!["*".to_owned()]);
        if !names.is_empty() && names.iter().all(|name| name.starts_with('-')) {
            tracing::warn!("--controllers enables no controller: add `*` to run all that it does not name");
        }
        if options.disable_gateway_controller {
            names.insert(0, "-gateway".to_owned());
        }
        Ok(Self {
            controllers: Selection::parse(&names).map_err(|why| anyhow!("invalid --controllers: {why}"))?,
            runtime_config: RuntimeConfig::parse(&options.runtime_config)
                .map_err(|why| anyhow!("invalid --runtime-config: {why}"))?,
        })
    }

    /// Writes the switches to the API server's configuration, which creates some objects of controllers.
    pub(crate) fn apply(&self, config: &mut apiserver::Config) {
        config.runtime_config = self.runtime_config.clone();
        config.has_gateway_controller = self.controllers.has("gateway");
        config.has_default_storage_class = self.controllers.has("default-storage-class");
        config.admission.omits_default_account = !self.controllers.has("serviceaccount");
    }
}
