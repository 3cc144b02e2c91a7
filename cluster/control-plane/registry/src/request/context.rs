//! State of a client's request that its stages share.

use std::sync::OnceLock;
use std::time::Instant;

use crate::request::latency::WaitTime;
use crate::request::notes::Notes;
use crate::request::offload::Load;

/// Request state that the stages of a write share.
#[derive(Debug, Default)]
pub struct RequestContext {
    /// Verb by which the request was authorized.
    pub verb: &'static str,
    /// The option `fieldManager`; empty if unset.
    pub field_manager: String,
    /// The option `fieldValidation`; empty if unset.
    pub field_validation: String,
    /// The option `namespaceUID`; empty if unset.
    pub namespace_uid: String,
    /// The option `assumedNamespace`; empty if unset.
    pub assumed_namespace: String,
    /// Set if the request is for Leases, and sees their renewals by heartbeats.
    pub sees_renewals: bool,
    /// Deadline of the response; unset for long-running requests.
    pub deadline: OnceLock<Instant>,
    /// Warnings and audit annotations.
    pub notes: Notes,
    /// Time in webhooks and queues.
    pub waited: WaitTime,
    /// CPU load of the request.
    pub load: Load,
    /// `None` while tracing is off.
    pub span: Option<Box<observe::trace::Span>>,
}

impl RequestContext {
    /// Returns whether `namespaceUID` or `assumedNamespace` is set.
    pub(crate) fn expects_namespace(&self) -> bool {
        !self.namespace_uid.is_empty() || !self.assumed_namespace.is_empty()
    }
}
