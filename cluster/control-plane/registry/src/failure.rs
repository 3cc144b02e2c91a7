//! Store errors as Kubernetes statuses.

use api::Status;
use store::{Compacted, Rejection, UnknownReason};

use crate::encryption::DecryptError;
use crate::storage::WriteError;

/// Failure of one attempt at a write.
#[derive(Debug)]
pub enum Failure {
    /// The object itself differs from the one that the write was based on.
    Conflict(Status),
    /// Something else that the write was based on has changed: read and decide again.
    Stale(Status),
    /// A retry would not help.
    Final(Status),
}

impl Failure {
    /// Makes a conflict final, where repeating the attempt cannot resolve it.
    pub fn conflict_as_final(self) -> Self {
        match self {
            Failure::Conflict(status) => Failure::Final(status),
            other => other,
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Failure::Final(status)
    }
}

impl From<DecryptError> for Failure {
    fn from(why: DecryptError) -> Self {
        Failure::Final(why.into())
    }
}

/// Status for a compacted revision.
pub fn expired(compacted: &Compacted) -> Status {
    Status::expired(format!("too old resource version: {} ({})", compacted.requested, compacted.oldest))
}

/// Status for a write that was not acknowledged. Callers handle conflicts themselves.
pub fn write_error_status(error: WriteError) -> Status {
    match error {
        WriteError::Unknown(doubt) => unknown(&doubt),
        WriteError::Rejected(rejection) => rejected(rejection),
        WriteError::NotEncrypted(why) => Status::service_unavailable(why.to_string()).with_retry_after(1),
    }
}

fn unknown(doubt: &UnknownReason) -> Status {
    Status::timeout(format!("the write may have been applied: {doubt}"))
}

fn rejected(rejection: Rejection) -> Status {
    match rejection {
        Rejection::Conflict { key, .. } => {
            Status::failure(409, "Conflict", format!("the object at {key} has been modified"))
        }
        Rejection::StaleEpoch { key, .. } => Status::failure(
            409,
            "Conflict",
            format!("fenced: the writer does not hold the lease {key} any more; nothing was written"),
        ),
        Rejection::NoQuorum { reason } => {
            Status::service_unavailable(format!("no quorum: {reason}")).with_retry_after(1)
        }
        Rejection::NotReady => {
            Status::service_unavailable("this server belongs to no cluster yet").with_retry_after(1)
        }
        Rejection::StorageFull { used, limit } => Status::storage_full(format!(
            "storage is full: {used} of {limit} bytes are in use (--quota-backend-bytes); deletes still work"
        )),
        Rejection::DiskFull { .. } => Status::storage_full(rejection.to_string()),
        Rejection::TooLarge { what, size, limit } => {
            Status::request_entity_too_large(format!("{what} has {size} bytes, the limit is {limit}"))
        }
        Rejection::Invalid { reason } => Status::internal(format!("invalid transaction: {reason}")),
        Rejection::Overloaded { waiting } => {
            Status::too_many_requests(format!("{waiting} writes are waiting already"), 1)
        }
        Rejection::ShuttingDown => {
            Status::service_unavailable("this server is shutting down").with_retry_after(1)
        }
    }
}
