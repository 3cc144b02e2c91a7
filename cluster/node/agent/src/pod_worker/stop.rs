//! Stopping one container: preStop hook, stop signal, SIGKILL.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::LifecycleHandler;
use runtime::Runtime;
use tokio::time::timeout;

use crate::common::events::EventRecorder;
use crate::common::metrics::Metrics;
use crate::containers::hooks;
use crate::pod::spec;
use crate::pod::state::PodState;

/// Stops containers.
#[derive(Clone)]
pub struct ContainerStopper {
    pub runtime: Arc<Runtime>,
    pub events: EventRecorder,
    pub metrics: Metrics,
}

impl ContainerStopper {
    /// Stops container `i` within `grace_s`, its preStop hook (if `hook`) included. A hook that takes longer is not
    /// awaited: it runs on until the container has ended, which then has [`spec::MIN_GRACE_S`].
    pub async fn stop(&self, state: &PodState, i: usize, id: &str, grace_s: i64, hook: bool) {
        let _stopping = self.runtime.prevent_pauses(spec::uid(&state.pod));
        let started = Instant::now();
        let mut hook_run = pin!(self.run_pre_stop_hook(state, i, id));
        let hook_done = !hook || timeout(spec::seconds(grace_s), &mut hook_run).await.is_ok();
        let left_s = if hook {
            // Whole seconds, as in Kubernetes: a second that has only begun does not count.
            (grace_s - started.elapsed().as_secs() as i64).max(spec::MIN_GRACE_S)
        } else {
            grace_s
        };
        let mut ended = pin!(self.signal(state, i, id, left_s));
        tokio::select! {
            () = &mut ended => {
                let runs_in_container = pre_stop_hook(state, i).is_some_and(|hook| hook.sleep.is_none());
                if !hook_done && runs_in_container {
                    self.hook_failed(state, i, "the container has ended");
                }
            }
            () = &mut hook_run, if !hook_done => ended.await,
        }
    }

    /// Runs the preStop hook of a container, if it has one. The hook may run as long as the container lives.
    pub async fn run_pre_stop_hook(&self, state: &PodState, i: usize, id: &str) {
        let Some(hook) = pre_stop_hook(state, i) else { return };
        let container = &state.containers[i].spec;
        if let Err(error) = hooks::run(&self.runtime, &self.events, state, hook, container, id).await {
            self.hook_failed(state, i, &error);
        }
    }

    async fn signal(&self, state: &PodState, i: usize, id: &str, grace_s: i64) {
        let c = &state.containers[i];
        let of_container = c.spec.lifecycle.as_ref().and_then(|l| l.stop_signal.clone());
        // The specification may name another image by now.
        let image = self.runtime.container(id).and_then(|running| self.runtime.image(&running.image_id));
        let signal = of_container.or(image.map(|i| i.config.stop_signal)).unwrap_or_default();
        let stop = self.runtime.stop_container(id, hooks::signal_number(&signal), spec::seconds(grace_s));
        if let Err(error) = self.metrics.operation("stop_container", stop).await {
            tracing::warn!(pod = %spec::display(&state.pod), %error, "container not stopped");
        }
    }

    fn hook_failed(&self, state: &PodState, i: usize, error: &str) {
        let c = &state.containers[i];
        tracing::info!(pod = %spec::display(&state.pod), container = c.name(), %error, "preStop hook failed");
        // Without the reason, which may contain secrets.
        let message = "PreStopHook failed".to_owned();
        self.events.pod(&state.pod, Some(&c.spec), true, "FailedPreStopHook", message);
    }
}

fn pre_stop_hook(state: &PodState, i: usize) -> Option<&LifecycleHandler> {
    let c = &state.containers[i];
    c.spec.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref()).filter(|_| c.role.is_service())
}
