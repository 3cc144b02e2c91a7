//! The declaration of one pod: keeps its condition in step with the request of the servers and with the node's witnesses.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::Api;
use fencing::Terms;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Patch, PatchParams};
use prometheus::IntGauge;
use rules::fencing::conditions::{Unfenced, declaration_patch, declared, requested, shows};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::deadline::PodDeadline;
use crate::common::events::EventRecorder;
use crate::pod::spec;

/// Time limit of a request to the API, and of the start of a guard.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a guard or a marker that has failed is tried again.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The API may hold a declaration that this agent does not keep.
    Unchecked,
    Checked,
    /// The pod has ended, or its declaration is withdrawn because the agent stops.
    Finished,
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error("no server responds")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("another pod has its name")]
    Replaced,
}

/// Terms to declare, or the reason for a withdrawal.
type Declaration = Result<Terms, Unfenced>;

pub struct Declarer<'a> {
    pub deadline: &'a PodDeadline,
    pub client: &'a kube::Client,
    pub events: &'a EventRecorder,
    pub unfenced_pods: &'a IntGauge,
    pub withdrawal: &'a CancellationToken,
    pub progress: &'a watch::Sender<Progress>,
}

#[derive(Default)]
struct State {
    /// This agent has written the pod's marker.
    is_marked: bool,
    failed_at: Option<Instant>,
    counted: Option<Counted>,
    /// The pod as last read, and the version that its worker had then. A worker that waits for the disk stays behind.
    read: Option<(Pod, Option<String>)>,
}

/// Counts in a gauge until it is dropped.
struct Counted(IntGauge);

impl Counted {
    fn new(gauge: &IntGauge) -> Counted {
        gauge.inc();
        Counted(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Declarer<'_> {
    /// Returns when the declaration is withdrawn because the agent stops.
    pub async fn run(self) {
        let mut state = State::default();
        loop {
            let mut pause = self.deadline.check_pause();
            let is_last = self.withdrawal.is_cancelled();
            if self.deadline.has_guard_failed() {
                state.failed_at = Some(Instant::now());
            }
            let worker = self.deadline.worker().filter(|worker| !worker.view.borrow().state.removed);
            if let Some(pod) = worker.map(|worker| worker.pod()).filter(|pod| !is_released(pod)) {
                match self.reconcile(&pod, &mut state).await {
                    Ok(()) if is_last => return,
                    Ok(()) => {}
                    Err(WriteError::Api(kube::Error::Api(status))) if status.code == 409 => {}
                    Err(error) => {
                        self.log_failure(&pod, &error);
                        pause = self.deadline.interval;
                    }
                }
            }
            sleep(pause).await;
        }
    }

    async fn reconcile(&self, cached: &Pod, state: &mut State) -> Result<(), WriteError> {
        let read = state.read.as_ref().filter(|(_, version)| *version == cached.metadata.resource_version);
        let known = read.map_or(cached, |(pod, _)| pod);
        if self.is_done(known, &self.desired(known, state)) {
            return Ok(());
        }
        state.read = None;
        let api = Api::<Pod>::namespaced(self.client.clone(), spec::namespace(cached));
        let pod = timeout(TIMEOUT, api.get(spec::name(cached))).await??;
        if spec::uid(&pod) != self.deadline.uid {
            return Err(WriteError::Replaced);
        }
        if is_released(&pod) {
            return Ok(());
        }
        let mut declaration = self.desired(&pod, state);
        if let Ok(terms) = &declaration
            && let Err(cause) = self.guard(terms, state).await
        {
            declaration = Err(cause);
        }
        if self.is_done(&pod, &declaration) {
            state.read = Some((pod, cached.metadata.resource_version.clone()));
        } else {
            self.write(&api, &pod, &declaration, state).await?;
        }
        state.counted = declaration.is_err_and(Unfenced::is_fault).then(|| Counted::new(self.unfenced_pods));
        Ok(())
    }

    fn desired(&self, pod: &Pod, state: &State) -> Declaration {
        let limits = requested(pod).ok_or(Unfenced::NotRequested)?;
        if self.withdrawal.is_cancelled() {
            return Err(Unfenced::AgentStopped);
        }
        if state.failed_at.is_some_and(|at| at.elapsed() < FAILURE_PAUSE) {
            return Err(Unfenced::GuardFailed);
        }
        Ok(Terms { limits, witnesses: self.deadline.witnesses.chosen()? })
    }

    /// Returns whether the pod needs no write. A declaration that is kept stays while the next one is not ready.
    fn is_done(&self, pod: &Pod, declaration: &Declaration) -> bool {
        let is_settled =
            self.deadline.fence.lock().is_settled(declared(pod).as_ref(), self.deadline.host.now());
        // Only a write of this agent makes a delayed one of its predecessor fail.
        let has_written = *self.progress.borrow() == Progress::Checked;
        let is_shown = has_written && shows(pod, declaration.as_ref().map_err(|cause| *cause));
        is_settled && (is_shown || *declaration == Err(Unfenced::Starting))
    }

    /// Makes sure that the terms are kept, also by the next agent, before they are written.
    async fn guard(&self, terms: &Terms, state: &mut State) -> Result<(), Unfenced> {
        let deadline = self.deadline;
        let mut failed = |error: &dyn std::fmt::Display| {
            tracing::warn!(pod = deadline.uid, %error, "pod not fenced");
            state.failed_at = Some(Instant::now());
            Unfenced::GuardFailed
        };
        if !state.is_marked {
            match deadline.host.set_marker(&deadline.uid, true).await {
                Ok(()) => state.is_marked = true,
                // The worker has not created the pod's directory yet.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Unfenced::Starting),
                Err(error) => return Err(failed(&error)),
            }
        }
        if !deadline.prepare(terms) {
            return Err(Unfenced::Starting);
        }
        let delivered = timeout(TIMEOUT, deadline.deliver()).await.map_err(|error| failed(&error))?;
        delivered.map_err(|error| failed(&error))?;
        // After a pause of this process, the guard would have no time to kill the pod before its release.
        let is_overdue = deadline.fence.lock().must_stop(deadline.host.now());
        if is_overdue { Err(Unfenced::Starting) } else { Ok(()) }
    }

    async fn write(
        &self,
        api: &Api<Pod>,
        pod: &Pod,
        declaration: &Declaration,
        state: &mut State,
    ) -> Result<(), WriteError> {
        let deadline = self.deadline;
        let declaration = declaration.as_ref().map_err(|cause| *cause);
        let patch = Patch::Strategic(declaration_patch(pod, declaration, Time(jiff::Timestamp::now())));
        timeout(TIMEOUT, api.patch_status(spec::name(pod), &PatchParams::default(), &patch)).await??;
        deadline.fence.lock().confirm(declaration.ok());
        self.progress.send_replace(Progress::Checked);
        // A failure is retried and logged with the next renewal.
        drop(timeout(TIMEOUT, deadline.deliver()).await);
        // An event at the time of the stop would not have reached a server.
        if deadline.is_stopping.load(Ordering::Relaxed) {
            let message =
                "The pod was stopped, because neither the servers nor the witnesses of its node responded.";
            self.events.pod(pod, None, true, "Fenced", message.to_owned());
        }
        deadline.direct_worker();
        let Err(cause) = declaration else { return Ok(()) };
        if cause.is_fault() {
            tracing::warn!(pod = %spec::display(pod), reason = cause.reason(), "fencing withdrawn");
            let message = format!(
                "The pod is not fenced, and is not replaced if its node fails. {}.",
                cause.explanation()
            );
            self.events.pod(pod, None, true, cause.reason(), message);
        }
        state.is_marked = false;
        if let Err(error) = deadline.host.set_marker(&deadline.uid, false).await {
            tracing::warn!(pod = %spec::display(pod), %error, "marker of a fenced pod not removed");
        }
        Ok(())
    }

    /// The heartbeats log the loss of all servers, and the worker handles a deletion.
    fn log_failure(&self, pod: &Pod, error: &WriteError) {
        if matches!(error, WriteError::Api(kube::Error::Api(status)) if status.code < 500 && status.code != 404)
        {
            tracing::warn!(pod = %spec::display(pod), %error, "fencing condition not written");
        } else {
            tracing::debug!(pod = %spec::display(pod), %error, "fencing condition not written");
        }
    }
}

/// A finalizer can keep the object of a released pod. A write to it would succeed, but must not let the pod start.
fn is_released(pod: &Pod) -> bool {
    pod.metadata.deletion_grace_period_seconds == Some(0)
}
