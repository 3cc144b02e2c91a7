//! Errors of API requests.

pub use client::error_message;

/// Returns whether the API responded with this HTTP status.
pub fn has_status_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

/// Treats "not found" as success: a deleted object needs no further deletion or change.
pub fn ignore_not_found<T>(result: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if has_status_code(&error, 404) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether the request was refused because its namespace is being deleted: then the object is not needed.
pub(crate) fn is_namespace_terminating(error: &kube::Error) -> bool {
    is_forbidden_for(error, "NamespaceTerminating")
}

/// Returns whether a deletion was refused because it would take a protected object.
pub(crate) fn is_delete_protected(error: &kube::Error) -> bool {
    is_forbidden_for(error, "DeleteProtection")
}

fn is_forbidden_for(error: &kube::Error, reason: &str) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let causes = status.details.iter().flat_map(|details| &details.causes);
    status.code == 403 && causes.into_iter().any(|cause| cause.reason == reason)
}
