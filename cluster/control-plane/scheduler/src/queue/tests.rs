use super::*;
use crate::{
    config::Config,
    state::ClusterState,
    testing::{node, pod},
};
use serde_json::json;

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const VOLUME_TIMEOUT: Duration = Duration::from_secs(600);

fn queue() -> SchedulingQueue {
    SchedulingQueue::new(Config::default().backoff)
}

#[test]
fn waiting_for_volumes_has_no_backoff_but_repeated_requests_do() {
    let now = Instant::now();
    let mut queue = queue();
    queue.put(pod("a", json!({})), now);
    for _ in 0..9 {
        assert!(pop_uid(&mut queue, now).is_some());
        queue.wait_for_volumes("a-uid", VOLUME_TIMEOUT, now);
        queue.wake(now, "test", PluginSet::ALL, |pod| pod.uid() == "b-uid");
        assert!(pop_uid(&mut queue, now).is_none());
        queue.wake_all(now, "test");
    }
    for _ in 0..VOLUME_ATTEMPTS_WITHOUT_BACKOFF {
        assert!(pop_uid(&mut queue, now).is_some());
        queue.claims_written("a-uid", now);
    }
    assert!(pop_uid(&mut queue, now).is_some());
    queue.claims_written("a-uid", now);
    assert!(pop_uid(&mut queue, now).is_none() && queue.next_deadline().is_some());
}

#[test]
fn waiting_for_volumes_times_out() {
    let now = Instant::now();
    let mut queue = queue();
    queue.put(pod("a", json!({})), now);
    assert!(pop_uid(&mut queue, now).is_some());
    queue.wait_for_volumes("a-uid", VOLUME_TIMEOUT, now);
    assert!(queue.take_volume_timeouts(now + VOLUME_TIMEOUT - INITIAL_BACKOFF).is_empty());
    // Scheduling the pod again does not extend the deadline.
    queue.wake_all(now, "test");
    let later = now + VOLUME_TIMEOUT;
    assert!(pop_uid(&mut queue, later).is_some());
    queue.wait_for_volumes("a-uid", VOLUME_TIMEOUT, later);
    assert_eq!((queue.take_volume_timeouts(later).len(), queue.take_volume_timeouts(later).len()), (1, 0));
    assert!(pop_uid(&mut queue, later).is_none() && pop_uid(&mut queue, later + INITIAL_BACKOFF).is_some());

    queue.wait_for_volumes("a-uid", VOLUME_TIMEOUT, later);
    assert!(queue.take_volume_failures(later, |_| false).is_empty());
    assert_eq!(queue.take_volume_failures(later, |_| true).len(), 1);
    queue.wake_all(later, "test");
    assert!(pop_uid(&mut queue, later).is_none(), "backoff first");
    queue.remove("a-uid");
    assert_eq!(queue.next_deadline(), None);
}

fn pop_uid(queue: &mut SchedulingQueue, now: Instant) -> Option<String> {
    queue.pop(now).map(|pod| pod.uid().to_owned())
}

#[test]
fn higher_priority_first_then_arrival_order() {
    let now = Instant::now();
    let mut queue = queue();
    for (name, priority) in [("a", 0), ("b", 0), ("c", 9)] {
        queue.put(pod(name, json!({ "priority": priority })), now);
    }
    let order: Vec<_> = std::iter::from_fn(|| pop_uid(&mut queue, now)).collect();
    assert_eq!(order, ["c-uid", "a-uid", "b-uid"]);
}

#[test]
fn an_unschedulable_pod_is_scheduled_again_after_some_time_without_events() {
    let now = Instant::now();
    let mut queue = queue();
    queue.put(pod("a", json!({})), now);
    for attempt in 0..3 {
        let now = now + attempt * MAX_WAIT;
        assert!(pop_uid(&mut queue, now).is_some(), "{attempt}");
        queue.mark_unschedulable("a-uid", Plugin::NodePorts.into(), now);
        assert_eq!(queue.next_deadline(), Some(now + MAX_WAIT));
        assert!(pop_uid(&mut queue, now + MAX_WAIT - INITIAL_BACKOFF).is_none(), "{attempt}");
    }
    queue.remove("a-uid");
    assert_eq!(queue.next_deadline(), None);
}

#[test]
fn failed_pods_retry_after_backoff_and_unschedulable_pods_after_events() {
    let start = Instant::now();
    let after = |ms| start + Duration::from_millis(ms);
    let mut queue = queue();
    queue.put(pod("a", json!({})), start);
    assert!(pop_uid(&mut queue, start).is_some());
    queue.mark_unschedulable("a-uid", Plugin::NodePorts.into(), start);
    assert_eq!(pop_uid(&mut queue, after(500)), None);
    queue.wake_all(after(500), "test");
    assert_eq!(pop_uid(&mut queue, after(500)).as_deref(), Some("a-uid"));
    queue.retry_with_backoff("a-uid", after(500));
    assert_eq!(pop_uid(&mut queue, after(600)), None);
    assert_eq!(queue.next_deadline(), Some(after(700)));
    assert_eq!(pop_uid(&mut queue, after(700)).as_deref(), Some("a-uid"));
    queue.mark_unschedulable("a-uid", Plugin::NodePorts.into(), after(700));
    queue.put(pod("a", json!({ "cpu": "1m" })), after(5000));
    assert_eq!(
        pop_uid(&mut queue, after(5000)).as_deref(),
        Some("a-uid"),
        "an update of the pod requeues it"
    );
    queue.remove("a-uid");
    queue.wake_all(after(9000), "test");
    assert_eq!(pop_uid(&mut queue, after(9000)), None);
}

#[test]
fn only_events_of_the_plugins_that_rejected_a_pod_wake_it() {
    let now = Instant::now();
    let mut queue = queue();
    queue.put(pod("a", json!({})), now);
    assert!(pop_uid(&mut queue, now).is_some());
    queue.mark_unschedulable("a-uid", PluginSet::new(&[Plugin::NodePorts, Plugin::VolumeZone]), now);
    let later = now + INITIAL_BACKOFF;
    queue.wake(later, "test", Plugin::InterPodAffinity.into(), |_| true);
    assert_eq!(queue.counts(), [0, 0, 1]);
    queue.wake(later, "test", Plugin::VolumeZone.into(), |_| true);
    assert_eq!(queue.counts(), [1, 0, 0]);
    assert!(queue.counts_by_plugin().all(|(_, counts)| counts.iter().all(|count| *count == 0)));
}

#[test]
fn freed_capacity_wakes_as_many_pods_as_it_holds_then_twice_as_many() {
    let start = Instant::now();
    let mut queue = queue();
    let mut cluster = ClusterState::default();
    cluster.put_node(node("n1", json!({})));
    cluster.put_pod("n1", pod("placed", json!({ "cpu": "2", "priority": 5 })));
    let elsewhere = pod("x", json!({ "cpu": "1", "priority": 3, "spec": { "nodeSelector": { "a": "b" } } }));
    let others = [
        elsewhere,
        pod("y", json!({ "cpu": "3", "priority": 2 })),
        pod("z", json!({ "cpu": "1", "priority": 1 })),
    ];
    for pod in
        ["a", "b", "c", "d", "e", "f"].map(|name| pod(name, json!({ "cpu": "1" }))).into_iter().chain(others)
    {
        queue.put(pod.clone(), start);
        queue.take(pod.uid());
        queue.mark_unschedulable(pod.uid(), Plugin::NodeResourcesFit.into(), start);
    }
    let now = start + INITIAL_BACKOFF;
    let mut offers = CapacityOffers::default();
    offers.offer(0, &queue);
    // Each woken pod fails again.
    for expected in ["za", "bcde", "f", ""] {
        offers.wake(&mut queue, &cluster, &Config::default(), now);
        let woken: Vec<String> = std::iter::from_fn(|| pop_uid(&mut queue, now)).collect();
        woken.iter().for_each(|uid| queue.mark_unschedulable(uid, Plugin::NodeResourcesFit.into(), now));
        assert_eq!(woken.concat().replace("-uid", ""), expected);
    }
    assert!(offers.is_empty());
}

#[test]
fn freed_capacity_wakes_a_pod_that_fits_after_preemption() {
    let now = Instant::now();
    let mut queue = queue();
    let mut cluster = ClusterState::default();
    cluster.put_node(node("n1", json!({})));
    cluster.put_pod("n1", pod("placed", json!({ "cpu": "2" })));
    queue.put(pod("a", json!({ "cpu": "4", "priority": 1 })), now);
    queue.wait("a-uid", Plugin::NodeResourcesFit.into(), now);
    let mut offers = CapacityOffers::default();
    offers.offer(0, &queue);
    offers.wake(&mut queue, &cluster, &Config::default(), now);
    assert_eq!(pop_uid(&mut queue, now).as_deref(), Some("a-uid"));
}
