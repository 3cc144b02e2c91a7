//! End of a Job: a condition announces it, then the pods are deleted, then another condition states that the Job
//! has ended.

use super::{
    Step,
    policy::{Action, on_success},
};
use crate::common::{
    objects::{remaining, time},
    pods::{is_terminal, phase},
};
use client::EventType;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Success,
    Failure,
}

impl Outcome {
    /// Returns the condition that announces the end, and the one that states it.
    fn conditions(self) -> (&'static str, &'static str) {
        match self {
            Self::Success => ("SuccessCriteriaMet", "Complete"),
            Self::Failure => ("FailureTarget", "Failed"),
        }
    }
}

pub(super) struct Conclusion {
    outcome: Outcome,
    reason: String,
    message: String,
}

impl Conclusion {
    fn new(outcome: Outcome, reason: &str, message: &str) -> Self {
        Self { outcome, reason: reason.to_owned(), message: message.to_owned() }
    }
}

impl Step<'_> {
    /// Returns how the Job ends, if it does. An earlier announcement stands; failure takes precedence over
    /// success.
    pub(super) fn conclusion(&mut self) -> Option<Conclusion> {
        self.announced_conclusion().or_else(|| self.failure()).or_else(|| self.success())
    }

    fn announced_conclusion(&self) -> Option<Conclusion> {
        [Outcome::Success, Outcome::Failure].into_iter().find_map(|outcome| {
            let condition = self.condition(outcome.conditions().0)?;
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            Some(Conclusion { outcome, reason: text(&condition.reason), message: text(&condition.message) })
        })
    }

    fn failure(&mut self) -> Option<Conclusion> {
        if let Some(message) = self.fatal_pod() {
            return Some(Conclusion::new(Outcome::Failure, "PodFailurePolicy", &message));
        }
        let (reason, message) = if self.is_past_backoff_limit() {
            ("BackoffLimitExceeded", "Job has reached the specified backoff limit")
        } else if self.is_past_deadline() {
            ("DeadlineExceeded", "Job was active longer than specified deadline")
        } else {
            self.failed_indexes()?
        };
        Some(Conclusion::new(Outcome::Failure, reason, message))
    }

    /// Returns the message if the `podFailurePolicy` fails the whole Job because of a pod.
    fn fatal_pod(&self) -> Option<String> {
        self.spec.pod_failure_policy.as_ref()?;
        let failed_pods = self.tracked().into_iter().filter(|pod| self.needs_replacement(pod));
        failed_pods.map(|pod| self.failure_action(&pod)).find_map(|action| match action {
            Action::FailJob(message) => Some(message),
            _ => None,
        })
    }

    fn is_past_backoff_limit(&self) -> bool {
        let limit = self.spec.backoff_limit.unwrap_or(6);
        let on_failure =
            self.spec.template.spec.as_ref().and_then(|s| s.restart_policy.as_deref()) == Some("OnFailure");
        let running =
            self.pods.iter().filter(|pod| on_failure && matches!(phase(pod), "Pending" | "Running"));
        let restarted = running
            .filter_map(|pod| pod.status.as_ref())
            .flat_map(|status| {
                status.container_statuses.iter().chain(&status.init_container_statuses).flatten()
            })
            .map(|container| container.restart_count)
            .fold(0, i32::saturating_add);
        self.failed > limit || (restarted > 0 && restarted >= limit)
    }

    /// Returns whether the Job has exceeded its deadline; if not, schedules a check for that time.
    fn is_past_deadline(&mut self) -> bool {
        let Some(deadline) = self.spec.active_deadline_seconds.map(api::formats::duration::seconds) else {
            return false;
        };
        let Some(start) = self.status.start_time.as_ref().filter(|_| !self.is_suspended()) else {
            return false;
        };
        match remaining(start.0, deadline, self.now) {
            None => true,
            Some(left) => {
                self.reconcile_after(left);
                false
            }
        }
    }

    /// Returns a reason and message if too many indexes have failed, or if some have and no others remain.
    fn failed_indexes(&self) -> Option<(&'static str, &'static str)> {
        let failed = self.indexes.failed.len() as i32;
        let completed = self.indexes.completed.len() as i32;
        if self.spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(("MaxFailedIndexesExceeded", message));
        }
        let is_over = failed > 0 && failed + completed >= self.spec.completions.unwrap_or(0);
        is_over.then_some(("FailedIndexes", "Job has failed indexes"))
    }

    fn success(&self) -> Option<Conclusion> {
        let policy = self.spec.success_policy.as_ref();
        let completions = self.spec.completions;
        if let Some(rule) = on_success(policy, &self.indexes.completed, completions.unwrap_or(0)) {
            let message = format!("Matched rules at index {rule}");
            return Some(Conclusion::new(Outcome::Success, "SuccessPolicy", &message));
        }
        let reached = match completions {
            Some(completions) => self.succeeded >= completions,
            // A suspension ends the remaining pods, and after a success none is replaced.
            None => self.succeeded > 0 && (self.active.is_empty() || self.is_suspended()),
        };
        let message = "Reached expected number of succeeded pods";
        reached.then(|| Conclusion::new(Outcome::Success, "CompletionsReached", message))
    }

    /// Announces the end and deletes all pods; once none is left, states that the Job has ended.
    pub(super) fn conclude(&mut self, conclusion: &Conclusion) {
        let Conclusion { outcome, reason, message } = conclusion;
        let (announcement, statement) = outcome.conditions();
        if !self.has(announcement) {
            self.set(announcement, "True", reason, message);
        }
        // Pods interrupted by a failure count as failed. After a success they are only superfluous.
        self.release_all(*outcome == Outcome::Failure);
        self.delete = self.active.clone();
        if !self.active.is_empty() || self.status.terminating.unwrap_or(0) > 0 {
            return;
        }
        // As in Kubernetes, whose API refuses an end without a start, a suspended Job ends only when it is resumed.
        if self.status.start_time.is_none() && self.spec.completions != Some(0) {
            return;
        }
        self.set(statement, "True", reason, message);
        // The API requires a start that is not after the end, also if a clock went back.
        let start = self.status.start_time.as_ref().map_or(self.now, |start| start.0);
        self.status.start_time = time(start);
        match outcome {
            Outcome::Success => {
                self.status.completion_time = time(self.now.max(start));
                if self.spec.completions.is_some_and(|completions| self.succeeded > completions) {
                    let message = "Too many succeeded pods running after completion count reached";
                    self.add_event(EventType::Warning, "TooManySucceededPods", message);
                }
                self.add_event(EventType::Normal, "Completed", "Job completed");
            }
            Outcome::Failure => self.add_event(EventType::Warning, reason, message),
        }
        self.finish_counting();
    }

    /// Records the remaining failures, and releases all pods.
    pub(super) fn release_all(&mut self, fails_running_pods: bool) {
        self.release = self.tracked();
        for pod in self.release.clone() {
            if (fails_running_pods && !is_terminal(&pod)) || self.needs_replacement(&pod) {
                self.record_failure(&pod);
            }
        }
    }

    /// Completes the counts after the end of a Job, and releases all pods.
    pub(super) fn finish_counting(&mut self) {
        self.flush_uncounted(&[]);
        // A finished Job reports no pods, even if a user has added one.
        (self.status.active, self.status.ready, self.status.terminating) = (None, Some(0), Some(0));
        self.release = self.tracked();
    }
}
