//! Dates on which the tokens of Secrets were last used, as in Kubernetes.

use std::sync::Arc;

use registry::pipeline::ObjectRef;

use super::settings::Authn;
use api::well_known::TOKEN_LAST_USED_LABEL;

/// Records the day of the last use of a Secret's token.
pub(super) async fn record_last_use(authn: Arc<Authn>, namespace: String, name: String, day: String) {
    let Ok(_permit) = authn.last_used_updates.try_acquire() else { return };
    let secret =
        ObjectRef { group: "", plural: "secrets", namespace: &namespace, name: &name, subresource: None };
    let updated = authn.writer.change(&secret, |secret| {
        let labels = &mut secret["metadata"]["labels"];
        if labels[TOKEN_LAST_USED_LABEL] == day.as_str() {
            return false;
        }
        labels[TOKEN_LAST_USED_LABEL] = day.as_str().into();
        true
    });
    if let Err(status) = updated.await {
        tracing::warn!(namespace, name, "cannot record the use of a token: {status}");
    }
}
