//! The error for a feature that the kernel lacks.

/// A feature that is neither built into the kernel nor available as a module.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}. {}", self.problem(), self.remedy())]
pub struct MissingFeature {
    feature: String,
    /// Option of the kernel's configuration, without `CONFIG_`.
    option: String,
    pub(crate) module: String,
}

impl MissingFeature {
    pub(crate) fn new(feature: &str, option: &str, module: &str) -> Self {
        MissingFeature { feature: feature.to_owned(), option: option.to_owned(), module: module.to_owned() }
    }

    /// Returns a feature whose option has the name of its module.
    pub(crate) fn of_module(feature: &str, module: &str) -> Self {
        Self::new(feature, &module.to_uppercase(), module)
    }

    pub fn problem(&self) -> String {
        format!("the kernel lacks {} (CONFIG_{})", self.feature, self.option)
    }

    pub fn remedy(&self) -> String {
        format!(
            "Run `sudo modprobe {}`. If that module is missing, reboot after an upgrade of the kernel, or install a \
             kernel with this option",
            self.module
        )
    }
}
