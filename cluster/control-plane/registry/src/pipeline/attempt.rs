//! Attempts at a write: decide on a view and commit, again if the basis of the decision has changed.

use std::time::Duration;

use api::Status;

use super::Writer;
use crate::admission::with_expected_namespace;
use crate::failure::Failure;
use crate::request::context::RequestContext;
use crate::storage::{Consistency, View, read_error_status};
use crate::write::Write;

/// Maximum number of attempts if the basis of the decision changes.
const MAX_ATTEMPTS: usize = 24;

/// Number of attempts before a write waits for the semaphore `turns`: of many concurrent conflicting writes only one
/// succeeds, and the others would use up their attempts.
const ATTEMPTS_BEFORE_QUEUE: usize = 2;

/// Maximum time to wait for that semaphore.
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(1);

impl Writer {
    /// Decides on a view and commits. Repeats both if the basis of the decision has changed.
    ///
    /// The first attempt uses this replica's state without contacting the others: the preconditions of the transaction make that
    /// safe. A rejection based on such a view is returned only if a linearizable read confirms it.
    pub async fn attempt<T, F, Fut>(&self, decide: F) -> Result<T, Status>
    where
        F: FnMut(View) -> Fut,
        Fut: Future<Output = Result<T, Failure>>,
    {
        self.retry(None, false, decide).await
    }

    /// Like [`attempt`], for a client's write. If webhooks may be called, the first view is already linearizable, so that
    /// they are not called twice for one response. Fails if the definition of a custom resource has changed.
    pub async fn attempt_write<T, F, Fut>(&self, write: &Write<'_>, decide: F) -> Result<T, Status>
    where
        F: FnMut(View) -> Fut,
        Fut: Future<Output = Result<T, Failure>>,
    {
        let calls_webhooks = self.admission.may_call_webhooks(write, &self.store.local_view().await?);
        // An outdated view may lack the expected namespace, or have an earlier one of its name.
        let expects_namespace = write.request.is_some_and(RequestContext::expects_namespace);
        self.retry(Some(write), calls_webhooks || expects_namespace, decide).await
    }

    async fn retry<T, F, Fut>(
        &self,
        write: Option<&Write<'_>>,
        confirmed: bool,
        mut decide: F,
    ) -> Result<T, Status>
    where
        F: FnMut(View) -> Fut,
        Fut: Future<Output = Result<T, Failure>>,
    {
        // The write would be decided on an old state, and wait in vain to be applied here.
        self.store.check_contact()?;
        let mut last = None;
        let mut turn = None;
        for n in 0..MAX_ATTEMPTS {
            if n == ATTEMPTS_BEFORE_QUEUE {
                // If a webhook delays the holder for too long, the write continues without the permit.
                let acquired = tokio::time::timeout(MAX_QUEUE_WAIT, self.turns.acquire()).await;
                // The semaphore is never closed. Without a permit the write would only continue as before.
                turn = acquired.ok().and_then(Result::ok);
            }
            let confirmed = confirmed || n > 0;
            let mut view = self.local_or_confirmed(confirmed).await?;
            if let Some(write) = write {
                self.served.check_definition(write.resource, &view)?;
                view = with_expected_namespace(&self.served, write, write.served(&self.store, view))?;
            }
            match decide(view).await {
                Ok(done) => return Ok(done),
                Err(Failure::Final(status)) if confirmed || is_proposal_error(&status) => {
                    return Err(status);
                }
                Err(Failure::Final(status) | Failure::Stale(status) | Failure::Conflict(status)) => {
                    last = Some(status)
                }
            }
        }
        drop(turn);
        Err(last.unwrap_or_else(|| Status::internal("no attempt was made")))
    }

    async fn local_or_confirmed(&self, confirmed: bool) -> Result<View, Status> {
        let consistency = if confirmed { Consistency::Linearizable } else { Consistency::Local };
        self.store.view(consistency).await.map_err(|e| read_error_status(&e))
    }
}

/// Returns whether the status is about a proposed write, which must not be proposed again.
fn is_proposal_error(status: &Status) -> bool {
    matches!(status.code, 500..)
}
