//! Admission checks that features in other crates add. They run after the built-in plugins, and cannot be disabled.

use api::Status;
use api::json::Value;
use futures::future::BoxFuture;

use super::Attributes;

/// The part of a feature in admission.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionExtension {
    /// Annotations and labels that users set, without `trireme.io/`. Keys that resemble one get a warning.
    pub settings: &'static [&'static str],
    /// Selects the creates and updates to check.
    pub handles: fn(&Attributes<'_>) -> bool,
    /// Checks a valid object, or one that is not stored, such as a Binding.
    pub check: for<'a> fn(&'a Attributes<'a>, &'a Value) -> BoxFuture<'a, Result<(), Status>>,
    /// Adds warnings about an admitted object of any kind.
    pub warn: fn(&Attributes<'_>, &Value),
}

pub(super) async fn check(
    extensions: &[AdmissionExtension],
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    for extension in extensions.iter().filter(|extension| (extension.handles)(attributes)) {
        (extension.check)(attributes, object).await?;
    }
    Ok(())
}
