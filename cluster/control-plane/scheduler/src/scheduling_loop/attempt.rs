//! One scheduling attempt: for a pod, or for all waiting pods of its gang.

use super::SchedulingLoop;
use crate::{
    config::Profile,
    decision::{Attempt, Decision, Failure},
    extenders::Answers,
    gang::{GangAttempt, min_count, released_claims},
    plan::decide,
    plugin_set::Plugin,
    queue::QueueState,
    state::{columns::NodeId, pod_info::PodInfo},
    trace::Trace,
};
use client::ObjectKey;
use jiff::Timestamp;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Duration of an attempt after which watch events are applied before the next one.
pub(super) const MAX_STATE_AGE: Duration = Duration::from_millis(10);

impl SchedulingLoop {
    /// Decides for a pod from the queue, and executes the decision. Returns when the attempt began.
    pub(super) async fn schedule(&mut self, pod: Arc<PodInfo>) -> Instant {
        let began = Instant::now();
        let Some(profile) = self.config.profile(pod.scheduler_name()).cloned() else {
            self.remove_pod(pod.uid());
            self.on_pending(pod);
            return began;
        };
        match pod
            .group()
            .filter(|_| profile.has(Plugin::GangScheduling))
            .map(|group| (self.missing_pods(&group), group))
        {
            Some((None, group)) => {
                self.release(pod.uid());
                let message = format!("waiting for PodGroup {:?} to be created", group.name);
                self.execute(
                    &pod,
                    Decision::Unschedulable(Failure::new(Plugin::GangScheduling, message)),
                    began,
                );
            }
            Some((Some(needed @ 1..), group)) => self.schedule_gang(&pod, &profile, group, needed).await,
            _ => {
                // Resources that the pod reserved while waiting for its volumes or devices are available to it.
                let reservation = self.cluster.remove_pod(pod.uid());
                let decision = self.decide(&pod, &profile).await;
                self.execute(&pod, decision, began);
                self.on_reservations_ended(reservation);
            }
        }
        began
    }

    /// Decides, and asks the extenders where the decision needs them.
    async fn decide(&mut self, pod: &PodInfo, profile: &Profile) -> Decision {
        let began = Instant::now();
        let config = self.config.clone();
        let mut answers = Answers::new(&config.extenders, pod);
        let decision = loop {
            let attempt = Attempt { cluster: &self.cluster, profile, pod, answers: &answers };
            let mut trace = Trace::default();
            let question = match decide(attempt, Timestamp::now(), &mut trace) {
                Ok(decision) => {
                    self.metrics.framework.observe_decision(&trace, profile);
                    break decision;
                }
                Err(question) => question,
            };
            if let Err(error) = answers.ask(&config.extenders, pod, question).await {
                break Decision::ExtenderError(error.to_string());
            }
        };
        self.metrics.observe_algorithm(began.elapsed());
        decision
    }

    /// Returns how many more pods of a group have to be bound at once; `None` if the group does not exist.
    fn missing_pods(&self, key: &ObjectKey) -> Option<usize> {
        let minimum = min_count(self.cluster.groups.get(key)?);
        let unbound = self.queue.members(key).filter(|queued| queued.state != QueueState::Binding);
        let reserved = unbound.filter(|queued| minimum > 0 && self.cluster.has_pod(queued.pod.uid())).count();
        Some(minimum.saturating_sub(self.cluster.group_size(key) - reserved))
    }

    async fn schedule_gang(
        &mut self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        group: ObjectKey,
        needed: usize,
    ) {
        let began = Instant::now();
        let others = || self.queue.members(&group).filter(|queued| queued.pod.uid() != pod.uid());
        if others().any(|queued| queued.state == QueueState::InFlight) {
            // The end of its writes starts the next attempt.
            return self.queue.wait(pod.uid(), Plugin::GangScheduling.into(), began);
        }
        let unbound = self.queue.members(&group).filter(|queued| queued.state != QueueState::Binding);
        let mut members: Vec<_> = unbound
            .map(|queued| queued.pod.clone())
            .filter(|own| own.scheduler_name() == profile.name)
            .collect();
        if members.len() < needed {
            // Each arrival gets here: the others are not reported again.
            members = vec![pod.clone()];
        }
        members.iter().for_each(|member| self.queue.take(member.uid()));
        let reservations: Vec<_> =
            members.iter().filter_map(|member| self.cluster.remove_pod(member.uid())).collect();
        let mut attempt = GangAttempt::new(group.clone(), needed, &members);
        let mut has_extender_failed = false;
        while !has_extender_failed && let Some(member) = attempt.next_pod(&mut self.cluster) {
            let decision = self.decide(&member, profile).await;
            has_extender_failed = matches!(decision, Decision::ExtenderError(_));
            attempt.record(&mut self.cluster, member, decision);
        }
        match attempt.finish(&mut self.cluster) {
            Ok(decisions) => self.execute_gang(&group, profile, members, decisions),
            Err(failure) => {
                self.metrics.observe_group_attempt("unschedulable", &profile.name);
                self.report_group(&group, Some(&failure.message));
                members
                    .iter()
                    .for_each(|member| self.execute(member, Decision::Unschedulable(failure.clone()), began));
                if has_extender_failed {
                    self.queue.retry_with_backoff(pod.uid(), Instant::now());
                } else {
                    self.release_claims(pod, released_claims(&members, &self.cluster));
                }
            }
        }
        self.on_reservations_ended(reservations);
    }

    fn execute_gang(
        &mut self,
        group: &ObjectKey,
        profile: &Profile,
        members: Vec<Arc<PodInfo>>,
        decisions: Vec<(Arc<PodInfo>, Decision)>,
    ) {
        let now = Instant::now();
        if decisions.iter().all(|(_, decision)| matches!(decision, Decision::Bind(_))) {
            self.metrics.observe_group_attempt("scheduled", &profile.name);
            self.report_group(group, None);
        }
        let decided: std::collections::HashSet<&str> = decisions.iter().map(|(pod, _)| pod.uid()).collect();
        for member in members.iter().filter(|member| !decided.contains(member.uid())) {
            self.release_nomination(member);
            self.queue.wait(member.uid(), Plugin::GangScheduling.into(), now);
        }
        decisions.into_iter().for_each(|(pod, decision)| self.execute(&pod, decision, now));
    }

    /// Offers the room of former reservations, unless their pods have taken it again.
    fn on_reservations_ended(&mut self, reservations: impl IntoIterator<Item = (NodeId, Arc<PodInfo>)>) {
        for (node, pod) in reservations {
            if self.cluster.pods.get(pod.uid()).is_none_or(|(own, _)| *own != node) {
                self.on_departure(node, &pod);
            }
        }
    }
}
