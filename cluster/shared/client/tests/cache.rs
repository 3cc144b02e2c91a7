//! Caches and leader election, with a fake API in the same process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::Status;
use client::{Cache, Elector, ElectorConfig, Leadership, LeaseHeartbeats, wait_for_object};
use fake_api::FakeApi;
use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// Makes the updates fail that give a Lease this holder. With `None`, all updates succeed again.
fn refuse_holder(server: &FakeApi, holder: Option<&'static str>) {
    server.intercept(move |request| {
        let is_refused = request.method == "PUT" && request.body["spec"]["holderIdentity"] == holder?;
        is_refused.then(|| Err(Status::service_unavailable("refused")))
    });
}

fn lease_duration(server: &FakeApi) -> Value {
    server.get(&format!("{LEASES}/kube-scheduler")).unwrap()["spec"]["leaseDurationSeconds"].take()
}

fn lease(name: &str) -> Lease {
    let mut lease = Lease::default();
    lease.metadata.name = Some(name.to_owned());
    lease
}

fn names(cache: &Cache<Lease>) -> Vec<String> {
    cache.list().iter().map(|l| l.metadata.name.clone().unwrap()).collect()
}

#[tokio::test]
async fn a_cache_follows_the_server_and_stores_own_writes_at_once() {
    let server = FakeApi::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    api.create(&PostParams::default(), &lease("a")).await.unwrap();
    let cache =
        Cache::builder(api.clone()).index("name", |l| l.metadata.name.iter().cloned().collect()).start();
    cache.synced().await;
    let mut changes = cache.changes();
    assert_eq!(changes.next().await.unwrap().key.to_string(), "kube-system/a");

    let written = api.create(&PostParams::default(), &lease("b")).await.unwrap();
    cache.record_write(written.clone());
    assert_eq!(names(&cache), ["a", "b"]);
    assert_eq!(cache.by_index("name", "b").len(), 1);
    assert!(changes.next().await.unwrap().old.is_none());

    api.delete("b", &DeleteParams::default()).await.unwrap();
    cache.reached(3).await;
    assert_eq!(names(&cache), ["a"]);
    cache.record_write(written);
    assert_eq!(names(&cache), ["a"], "an older revision is ignored");
    let change = changes.next().await.unwrap();
    assert_eq!((change.key.to_string().as_str(), change.new), ("kube-system/b", None));
}

#[tokio::test]
async fn a_lazy_packed_cache_starts_when_it_is_awaited() {
    let server = FakeApi::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    for name in ["a", "b", "c"] {
        api.create(&PostParams::default(), &lease(name)).await.unwrap();
    }
    let only_b = |lease: &Lease| lease.metadata.name.iter().filter(|name| *name == "b").cloned().collect();
    let cache = Cache::builder(api.clone()).lazy().pack(1).index("b", only_b).start();
    // This one starts later, and has its list already.
    Cache::start(api.clone()).synced().await;
    assert!(!cache.is_synced());
    cache.synced().await;
    assert_eq!(names(&cache), ["a", "b", "c"]);

    let mut indexed = cache.changes_from_index("b");
    let mut later = cache.later_changes();
    api.delete("a", &DeleteParams::default()).await.unwrap();
    assert_eq!(indexed.next().await.unwrap().stored.unwrap().get().metadata.name.as_deref(), Some("b"));
    for changes in [&mut indexed, &mut later] {
        let client::Change { old, new, .. } = changes.next().await.unwrap();
        assert_eq!((old.unwrap().metadata.name.as_deref(), new), (Some("a"), None));
    }
}

#[tokio::test]
async fn a_cache_whose_revision_expired_lists_again() {
    let server = FakeApi::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    for name in ["a", "b"] {
        api.create(&PostParams::default(), &lease(name)).await.unwrap();
    }
    let cache = Cache::start(api.clone());
    cache.synced().await;
    let mut changes = cache.changes();
    // All watches end, `a` is deleted while no watch is open, and the history is compacted.
    server.end_watches();
    server.remove(&format!("{LEASES}/a"));
    let compacted = server.store().revision();
    server.intercept(move |request| {
        let revision: u64 = request.query.get("resourceVersion")?.parse().ok()?;
        let continues_watch = request.is_watch() && !request.query.contains_key("sendInitialEvents");
        (continues_watch && revision < compacted).then(|| Err(Status::expired("too old")))
    });
    cache.reached(3).await;
    assert_eq!(names(&cache), ["b"]);
    let received = [changes.next().await.unwrap(), changes.next().await.unwrap()];
    assert!(received.iter().any(|c| &*c.key.name == "a" && c.new.is_none()), "{received:?}");
}

#[tokio::test(start_paused = true)]
async fn only_watches_that_end_early_are_repeated_with_a_backoff() {
    let server = FakeApi::default();
    let cache = Cache::start(Api::<Lease>::all(server.client()));
    cache.synced().await;
    let resumes_at_once = async |lasted_s: u64| {
        tokio::time::sleep(Duration::from_secs(lasted_s)).await;
        let requests = server.requests().len();
        server.end_watches();
        tokio::time::sleep(Duration::from_millis(60)).await;
        server.requests().len() > requests
    };
    for _ in 0..3 {
        assert!(resumes_at_once(5).await);
    }
    assert!(!resumes_at_once(0).await);
}

#[tokio::test]
async fn a_cache_follows_a_server_without_streaming_lists() {
    for code in [422, 500] {
        let server = FakeApi::default();
        server.intercept(move |request| {
            let is_streaming = request.query.contains_key("sendInitialEvents");
            is_streaming.then(|| Err(Status::failure(code, "", "no streaming lists")))
        });
        let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
        api.create(&PostParams::default(), &lease("a")).await.unwrap();
        let cache = Cache::start(api.clone());
        tokio::time::timeout(Duration::from_secs(60), cache.synced()).await.expect("a list");
        assert_eq!(names(&cache), ["a"], "{code}");
        api.create(&PostParams::default(), &lease("b")).await.unwrap();
        cache.reached(2).await;
        assert_eq!(names(&cache), ["a", "b"], "{code}");
    }
}

#[tokio::test]
async fn waiting_for_an_object_ends_with_the_wanted_state() {
    let server = FakeApi::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    let mut created = api.create(&PostParams::default(), &lease("a")).await.unwrap();
    let was_read = tokio::sync::Notify::new();
    let waiting = wait_for_object(api.clone(), "a", |lease| {
        was_read.notify_one();
        lease.spec.as_ref()?.holder_identity.clone()
    });
    let acquiring = async {
        was_read.notified().await;
        created.spec.get_or_insert_default().holder_identity = Some("holder".into());
        api.replace("a", &PostParams::default(), &created).await.unwrap();
    };
    let (holder, ()) = tokio::join!(waiting, acquiring);
    assert_eq!(holder.unwrap(), "holder");
}

#[tokio::test]
async fn waiting_for_an_object_fails_if_the_watch_is_refused() {
    let server = FakeApi::default();
    server.intercept(|_| Some(Err(Status::failure(403, "Forbidden", "refused"))));
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    let error = wait_for_object(api, "a", |_| Some(())).await.unwrap_err();
    assert!(matches!(&*error, kube::Error::Api(status) if status.code == 403), "{error}");
}

/// Longer than any operation that does not wait for the lease to expire.
const LEASE: Duration = Duration::from_secs(6);

fn config(identity: &str) -> ElectorConfig {
    ElectorConfig {
        lease: LEASE,
        renew: Duration::from_millis(20),
        ..ElectorConfig::new("kube-scheduler", identity)
    }
}

async fn leads(elector: &Elector) -> Leadership {
    let mut leadership = elector.leadership();
    let held = tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(Option::is_some)).await;
    held.expect("leads in time").unwrap().clone().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_released_lease_is_acquired_at_once() {
    let server = FakeApi::default();
    let stop = [CancellationToken::new(), CancellationToken::new()];
    let first = Elector::start(server.client(), config("one"), stop[0].clone());
    assert_eq!(leads(&first).await.epoch, "one/0");
    let second = Elector::start(server.client(), config("two"), stop[1].clone());
    let began = tokio::time::Instant::now();
    stop[0].cancel();
    first.stopped().await;
    assert_eq!(leads(&second).await.epoch, "two/1");
    assert!(began.elapsed() < LEASE, "{:?}", began.elapsed());

    // Another client takes the Lease. The holder notices at its next renewal.
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    let mut lease = api.get("kube-scheduler").await.unwrap();
    loop {
        let spec = lease.spec.as_mut().unwrap();
        spec.holder_identity = Some("thief".into());
        spec.lease_transitions = Some(9);
        match api.replace("kube-scheduler", &PostParams::default(), &lease).await {
            Ok(_) => break,
            Err(_) => lease = api.get("kube-scheduler").await.unwrap(),
        }
    }
    let mut leadership = second.leadership();
    tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(Option::is_none))
        .await
        .unwrap()
        .unwrap();
    // The other client never renewed the Lease, so it expires after its duration.
    assert_eq!(leads(&second).await.epoch, "two/10");
}

#[tokio::test]
async fn the_lease_of_a_failed_holder_is_acquired_before_it_expires() {
    let server = FakeApi::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    let mut held = lease("kube-scheduler");
    let spec = held.spec.get_or_insert_default();
    spec.holder_identity = Some("server-1_77".into());
    spec.lease_duration_seconds = Some(3600);
    spec.renew_time = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime(jiff::Timestamp::now()));
    api.create(&PostParams::default(), &held).await.unwrap();
    let (sender, receiver) = watch::channel(String::new());
    let config = ElectorConfig { failed_holder: Some(receiver), ..config("server-2_88") };
    let elector = Elector::start(server.client(), config, CancellationToken::new());
    sender.send_replace("66".into());
    sender.send_replace("77".into());
    assert_eq!(leads(&elector).await.epoch, "server-2_88/1");
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_rarely_during_quiescence_and_expires_soon_after_it() {
    let server = FakeApi::default();
    let start = |identity| {
        let (sender, quiescent) = watch::channel(true);
        let config =
            ElectorConfig { quiescent: Some(quiescent), ..ElectorConfig::new("kube-scheduler", identity) };
        (Elector::start(server.client(), config, CancellationToken::new()), sender)
    };
    let (holder, holder_quiescent) = start("server-1_77");
    leads(&holder).await;
    let (standby, standby_quiescent) = start("server-2_88");
    // The clock is paused, so this takes no time.
    let stays_standby = async || {
        let mut leadership = standby.leadership();
        tokio::time::timeout(Duration::from_secs(60), leadership.wait_for(Option::is_some)).await.is_err()
    };
    assert!(stays_standby().await);
    assert_eq!(lease_duration(&server), 15);

    holder_quiescent.send_replace(false);
    standby_quiescent.send_replace(false);
    assert!(stays_standby().await);
    assert_eq!(lease_duration(&server), 2);

    holder_quiescent.send_replace(true);
    standby_quiescent.send_replace(true);
    assert!(stays_standby().await);
    refuse_holder(&server, Some("server-1_77"));
    let woken = tokio::time::Instant::now();
    standby_quiescent.send_replace(false);
    holder_quiescent.send_replace(false);
    holder.confirmed().wait_for(Option::is_none).await.unwrap();
    assert!(woken.elapsed() <= Duration::from_secs(2), "{:?}", woken.elapsed());
    assert_eq!(leads(&standby).await.epoch, "server-2_88/1");
    holder.leadership().wait_for(Option::is_none).await.unwrap();
    assert_eq!(woken.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_late_renewal_does_not_end_the_term() {
    let server = FakeApi::default();
    let holder = Elector::start(
        server.client(),
        ElectorConfig::new("kube-scheduler", "one"),
        CancellationToken::new(),
    );
    let held = leads(&holder).await;
    let mut leadership = holder.leadership();
    let mut confirmed = holder.confirmed();
    let refuse = |holder| refuse_holder(&server, holder);
    for expected in [4, 8] {
        refuse(Some("one"));
        confirmed.wait_for(Option::is_none).await.unwrap();
        // The clock is paused, so this takes no time.
        let mut stays = async |seconds| {
            let ended = leadership.wait_for(|now| now.as_ref() != Some(&held));
            tokio::time::timeout(Duration::from_secs(seconds), ended).await.is_err()
        };
        assert!(stays(10).await);
        refuse(None);
        assert!(stays(2).await);
        assert!(confirmed.borrow().as_ref().is_some_and(|now| now.since_revision > held.since_revision));
        assert_eq!(lease_duration(&server), expected);
    }
    refuse(Some("one"));
    leadership.wait_for(Option::is_none).await.unwrap();
}

/// Heartbeats that arrive until they are broken.
#[derive(Default)]
struct FakeHeartbeats {
    is_broken: AtomicBool,
    last: Mutex<Option<tokio::time::Instant>>,
}

impl LeaseHeartbeats for FakeHeartbeats {
    fn send<'a>(&'a self, _: &'a str, _: &'a str) -> futures::future::BoxFuture<'a, bool> {
        let arrives = !self.is_broken.load(Ordering::Relaxed);
        if arrives {
            *self.last.lock().unwrap() = Some(tokio::time::Instant::now());
        }
        Box::pin(std::future::ready(arrives))
    }

    fn silence(&self, _: &str, _: &str) -> Option<Duration> {
        self.last.lock().unwrap().map(|at| at.elapsed())
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_replace_writes_and_do_not_delay_a_failover() {
    let server = FakeApi::default();
    let heartbeats = Arc::new(FakeHeartbeats::default());
    let quiescent = watch::Sender::new(false);
    let start = |identity| {
        let mut config = ElectorConfig::new("kube-scheduler", identity);
        config.quiescent = Some(quiescent.subscribe());
        config.heartbeats = Some(heartbeats.clone());
        Elector::start(server.client(), config, CancellationToken::new())
    };
    let holder = start("server-1_77");
    leads(&holder).await;
    let standby = start("server-2_88");
    // The clock is paused, so this takes no time.
    let later_lease = async || {
        let mut leadership = standby.leadership();
        assert!(
            tokio::time::timeout(Duration::from_secs(20), leadership.wait_for(Option::is_some))
                .await
                .is_err()
        );
        server.get(&format!("{LEASES}/kube-scheduler")).unwrap()
    };
    let stored = later_lease().await;
    for is_quiescent in [true, false, true, false] {
        quiescent.send_replace(is_quiescent);
        assert_eq!(later_lease().await, stored);
    }
    for (is_broken, seconds) in [(true, 2), (false, 15)] {
        heartbeats.is_broken.store(is_broken, Ordering::Relaxed);
        let lease = later_lease().await;
        assert_eq!(lease["metadata"]["annotations"][api::meta::RENEWED_BY_HEARTBEATS].is_null(), is_broken);
        assert_eq!(lease_duration(&server), seconds);
    }

    heartbeats.is_broken.store(true, Ordering::Relaxed);
    refuse_holder(&server, Some("server-1_77"));
    let failed = tokio::time::Instant::now();
    holder.confirmed().wait_for(Option::is_none).await.unwrap();
    assert_eq!(leads(&standby).await.epoch, "server-2_88/1");
    assert!(failed.elapsed() < Duration::from_millis(2100), "{:?}", failed.elapsed());
}
