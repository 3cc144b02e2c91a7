//! Caches and leader election, with a minimal API in the same process.

use bytes::Bytes;
use client::{Cache, Elector, ElectorConfig, Leadership, in_process, wait_for_object};
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use k8s_openapi::api::coordination::v1::Lease;
use kube::{
    Api,
    api::{DeleteParams, PostParams},
    client::Body,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Collection of objects with optimistic concurrency and watches.
#[derive(Clone, Default)]
struct Server(Arc<Mutex<Store>>);

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Value>,
    history: Vec<Value>,
    changed: watch::Sender<u64>,
    /// Watches from earlier revisions get 410 Gone.
    compacted: u64,
    /// Status of all requests for a streaming list.
    streaming_refusal: Option<StatusCode>,
    /// Updates with this holder of a Lease fail.
    refused_holder: Option<&'static str>,
}

impl Store {
    fn revision(&self) -> u64 {
        *self.changed.borrow()
    }

    fn write(&mut self, kind: &str, mut object: Value) -> Value {
        let revision = self.revision() + 1;
        object["metadata"]["resourceVersion"] = json!(revision.to_string());
        object["metadata"]["namespace"] = json!("kube-system");
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        match kind {
            "DELETED" => self.objects.remove(&name),
            _ => self.objects.insert(name, object.clone()),
        };
        self.history.push(json!({ "type": kind, "object": object }));
        self.changed.send_replace(revision);
        object
    }
}

type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

fn reply(code: StatusCode, body: &Value) -> Reply {
    let body = Full::new(Bytes::from(body.to_string())).boxed_unsync();
    Response::builder().status(code).body(body).unwrap()
}

fn status(code: StatusCode) -> (StatusCode, Value) {
    let body = json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(),
        "reason": code.canonical_reason(), "message": "no" });
    (code, body)
}

impl Server {
    fn client(&self) -> kube::Client {
        let server = self.clone();
        in_process(tower::service_fn(move |request| server.clone().answer(request)))
    }

    async fn answer(self, request: Request<Body>) -> Result<Reply, Infallible> {
        let (parts, body) = request.into_parts();
        let query = parts.uri.query().unwrap_or("").to_owned();
        if query.contains("watch=true") {
            return Ok(self.watch(&query));
        }
        let body = body.collect_bytes().await.unwrap();
        let name = parts.uri.path().rsplit('/').next().unwrap().to_owned();
        let object = || serde_json::from_slice::<Value>(&body).unwrap();
        let mut store = self.0.lock().unwrap();
        let (code, answer) = match parts.method {
            Method::GET if name == "leases" => {
                let metadata = json!({ "resourceVersion": store.revision().to_string() });
                let items: Vec<_> = store.objects.values().collect();
                (StatusCode::OK, json!({ "metadata": metadata, "items": items }))
            }
            Method::GET => match store.objects.get(&name) {
                Some(object) => (StatusCode::OK, object.clone()),
                None => status(StatusCode::NOT_FOUND),
            },
            Method::POST => {
                let object = object();
                if store.objects.contains_key(object["metadata"]["name"].as_str().unwrap()) {
                    status(StatusCode::CONFLICT)
                } else {
                    (StatusCode::CREATED, store.write("ADDED", object))
                }
            }
            Method::PUT
                if store
                    .refused_holder
                    .is_some_and(|holder| object()["spec"]["holderIdentity"] == holder) =>
            {
                status(StatusCode::SERVICE_UNAVAILABLE)
            }
            Method::PUT => {
                let object = object();
                let current = store.objects.get(&name).map(|o| o["metadata"]["resourceVersion"].clone());
                if current == Some(object["metadata"]["resourceVersion"].clone()) {
                    (StatusCode::OK, store.write("MODIFIED", object))
                } else {
                    status(StatusCode::CONFLICT)
                }
            }
            _ => match store.objects.get(&name).cloned() {
                Some(object) => (StatusCode::OK, store.write("DELETED", object)),
                None => status(StatusCode::NOT_FOUND),
            },
        };
        Ok(reply(code, &answer))
    }

    fn watch(&self, query: &str) -> Reply {
        let store = self.0.lock().unwrap();
        let revision = store.revision();
        let initial = query.contains("sendInitialEvents=true");
        if let Some((code, body)) = store.streaming_refusal.filter(|_| initial).map(status) {
            return reply(code, &body);
        }
        let requested =
            query.split('&').find_map(|p| p.strip_prefix("resourceVersion=")?.parse().ok()).unwrap_or(0);
        if !initial && requested < store.compacted {
            let (code, body) = status(StatusCode::GONE);
            return reply(code, &body);
        }
        let mut lines: Vec<Value> = Vec::new();
        if initial {
            lines.extend(store.objects.values().map(|object| json!({ "type": "ADDED", "object": object })));
            lines.push(json!({ "type": "BOOKMARK", "object": { "apiVersion": "v1", "kind": "Lease", "metadata": {
                "resourceVersion": revision.to_string(), "annotations": { "k8s.io/initial-events-end": "true" } } } }));
        }
        let from = if initial { revision } else { requested };
        let receiver = store.changed.subscribe();
        let server = self.clone();
        let live = futures::stream::unfold((receiver, from), move |(mut receiver, from)| {
            let server = server.clone();
            async move {
                receiver.wait_for(|r| *r > from).await.ok()?;
                let store = server.0.lock().unwrap();
                let events = store.history[from as usize..].to_vec();
                Some((events, (receiver, store.revision())))
            }
        });
        let lines = futures::stream::iter(lines).chain(live.flat_map(futures::stream::iter));
        let frames = lines.map(|line| Ok::<_, Infallible>(Frame::data(Bytes::from(line.to_string() + "\n"))));
        Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)))
    }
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
    let server = Server::default();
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
    let server = Server::default();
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

    let (mut indexed, mut later) = (cache.changes_from_index("b"), cache.later_changes());
    api.delete("a", &DeleteParams::default()).await.unwrap();
    assert_eq!(indexed.next().await.unwrap().stored.unwrap().get().metadata.name.as_deref(), Some("b"));
    for changes in [&mut indexed, &mut later] {
        let client::Change { old, new, .. } = changes.next().await.unwrap();
        assert_eq!((old.unwrap().metadata.name.as_deref(), new), (Some("a"), None));
    }
}

#[tokio::test]
async fn a_cache_whose_revision_expired_lists_again() {
    let server = Server::default();
    let api: Api<Lease> = Api::namespaced(server.client(), "kube-system");
    for name in ["a", "b"] {
        api.create(&PostParams::default(), &lease(name)).await.unwrap();
    }
    let cache = Cache::start(api.clone());
    cache.synced().await;
    let mut changes = cache.changes();
    // All watches end, `a` is deleted while no watch is open, and the history is compacted.
    {
        let mut store = server.0.lock().unwrap();
        let revision = store.revision();
        store.changed = watch::Sender::new(revision);
        let a = store.objects["a"].clone();
        store.write("DELETED", a);
        store.compacted = store.revision();
    }
    cache.reached(3).await;
    assert_eq!(names(&cache), ["b"]);
    let received = [changes.next().await.unwrap(), changes.next().await.unwrap()];
    assert!(received.iter().any(|c| &*c.key.name == "a" && c.new.is_none()), "{received:?}");
}

#[tokio::test]
async fn a_cache_follows_a_server_without_streaming_lists() {
    for code in [StatusCode::UNPROCESSABLE_ENTITY, StatusCode::INTERNAL_SERVER_ERROR] {
        let server = Server::default();
        server.0.lock().unwrap().streaming_refusal = Some(code);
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
    let server = Server::default();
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
    let server = Server::default();
    server.0.lock().unwrap().streaming_refusal = Some(StatusCode::FORBIDDEN);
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
    let server = Server::default();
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
    let server = Server::default();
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
    let server = Server::default();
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
    let duration =
        || server.0.lock().unwrap().objects["kube-scheduler"]["spec"]["leaseDurationSeconds"].clone();
    assert!(stays_standby().await);
    assert_eq!(duration(), 15);

    holder_quiescent.send_replace(false);
    standby_quiescent.send_replace(false);
    assert!(stays_standby().await);
    assert_eq!(duration(), 2);

    holder_quiescent.send_replace(true);
    standby_quiescent.send_replace(true);
    assert!(stays_standby().await);
    server.0.lock().unwrap().refused_holder = Some("server-1_77");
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
    let server = Server::default();
    let holder = Elector::start(
        server.client(),
        ElectorConfig::new("kube-scheduler", "one"),
        CancellationToken::new(),
    );
    let held = leads(&holder).await;
    let (mut leadership, mut confirmed) = (holder.leadership(), holder.confirmed());
    let refuse = |holder| server.0.lock().unwrap().refused_holder = holder;
    let duration =
        || server.0.lock().unwrap().objects["kube-scheduler"]["spec"]["leaseDurationSeconds"].clone();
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
        assert_eq!(duration(), expected);
    }
    refuse(Some("one"));
    leadership.wait_for(Option::is_none).await.unwrap();
}
