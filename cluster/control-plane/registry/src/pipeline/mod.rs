//! Stages of a write: `Decoded -> Admitted -> Valid -> Committed`. Each stage consumes the previous one, so that none
//! can be skipped.
//!
//! `stages`, `commit`: the stages; `attempt`: repeats them when the basis of the decision has changed; `create`,
//! `delete`, `change`: whole writes; `owners`: field managers of other versions; `definition`: preconditions of custom resources;
//! `fenced_pods`: their shortest grace period; `endpoints`: their deletion with a Service; `recorder`: entries of an addition; `trace`: traces

mod attempt;
mod change;
mod commit;
mod create;
mod definition;
mod delete;
mod endpoints;
mod fenced_pods;
mod owners;
mod recorder;
mod stages;
mod trace;

pub use change::{ObjectRef, server_write};
pub use commit::Committed;
pub use create::generates_name;
pub use definition::refuse_terminating;
pub use delete::Deleted;
pub use recorder::WriteRecorder;
pub use stages::{Decoded, Valid};
pub use trace::join_trace;

use std::sync::Arc;

use store::{Op, Priority, Txn};
use tokio::sync::Semaphore;

use crate::admission::{Admission, CONFIGURATIONS};
use crate::alloc::Ranges;
use crate::served::ServedCell;
use crate::storage::{Applied, Store, View, WriteError};
use crate::webhook::Webhooks;
use crate::write::{Stored, Write};

/// Writes objects: admission, validation, allocation and commit.
pub struct Writer {
    pub store: Arc<Store>,
    pub served: Arc<ServedCell>,
    pub admission: Admission,
    /// For the conversion of custom resources.
    pub webhooks: Arc<Webhooks>,
    recorder: Option<Arc<dyn WriteRecorder>>,
    ranges: Ranges,
    /// One permit, for writers that repeatedly conflict, for example over the last free quota.
    turns: Semaphore,
}

impl Writer {
    pub fn new(
        store: Arc<Store>,
        served: Arc<ServedCell>,
        admission: Admission,
        webhooks: Arc<Webhooks>,
        recorder: Option<Arc<dyn WriteRecorder>>,
        ranges: Ranges,
    ) -> Self {
        Self { store, served, admission, webhooks, recorder, ranges, turns: Semaphore::new(1) }
    }

    /// Returns the recorder's entry for the start of a deletion.
    fn deletion_entry(&self, write: &Write<'_>, old: &Stored, view: &View) -> Option<Op> {
        self.recorder.as_ref()?.deleted(write, old, view, &self.served)
    }

    /// Commits a transaction. Admission configuration in it is effective before the response is sent.
    pub async fn propose(&self, txn: Txn, priority: Priority) -> Result<Applied, WriteError> {
        let configures = txn.ops.iter().any(|op| op.key().starts_with(CONFIGURATIONS));
        let puts: Vec<bool> = match configures {
            true => txn.ops.iter().map(|op| matches!(op, Op::Put(_))).collect(),
            false => Vec::new(),
        };
        let outcome = self.store.propose_with(txn, priority).await;
        if let Ok(applied) = &outcome {
            for (object, exists) in applied.objects.iter().zip(puts) {
                if object.key.starts_with(CONFIGURATIONS) {
                    self.admission.configured().set(object, exists);
                }
            }
        }
        outcome
    }
}
