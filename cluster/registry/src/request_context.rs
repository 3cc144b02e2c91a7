//! State of a client's request that its stages share.

use std::sync::OnceLock;
use std::time::Instant;

use crate::latency::WaitTime;
use crate::notes::Notes;
use crate::offload::Load;

/// Request state that the stages of a write share.
#[derive(Debug, Default)]
pub struct RequestContext {
    /// Verb by which the request was authorized.
    pub verb: &'static str,
    /// The option `fieldManager`; empty if unset.
    pub field_manager: String,
    /// The option `fieldValidation`; empty if unset.
    pub field_validation: String,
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
