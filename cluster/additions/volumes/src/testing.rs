//! Test fixtures: objects, an API in memory, and a server on it.

use std::path::Path;
use std::sync::Arc;

use backup::{Options, Schedule, Target};
use client::{Api, Cache};
use fake_api::FakeApi;
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use rules::volume_transfer::Place;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::backups::{Caches, Membership, ServerState, VolumeOptions};
use crate::kinds::{self, VolumeJob};
use crate::protocol::{JobRequest, JobStatus};

/// Creation time of all test objects.
pub const START: &str = "2026-01-01T00:00:00Z";

/// Returns the time `seconds` after [`START`].
pub fn at(seconds: i64) -> Timestamp {
    START.parse::<Timestamp>().unwrap() + SignedDuration::from_secs(seconds)
}

pub fn object<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).unwrap()
}

/// Returns an API that serves the kinds of this crate.
pub async fn api() -> FakeApi {
    let api = FakeApi::default();
    for (_, definition) in
        kinds::objects().into_iter().filter(|(plural, _)| *plural == "customresourcedefinitions")
    {
        let request = http::Request::post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
        let request =
            request.header("content-type", "application/json").body(definition.to_string().into_bytes());
        api.client().request::<Value>(request.unwrap()).await.unwrap();
    }
    api
}

/// Acts as the nodes: passes each new VolumeJob to `run`, which may block, and writes its result.
pub fn run_jobs(api: &FakeApi, run: impl Fn(Place, JobRequest) -> JobStatus + Clone + Send + 'static) {
    let (api, jobs) = (api.clone(), Cache::<VolumeJob>::start(Api::all(api.client())));
    tokio::spawn(async move {
        let mut changes = jobs.changes();
        while let Some(change) = changes.next().await {
            let (None, Some(job)) = (&change.old, &change.new) else { continue };
            let path = format!("/apis/trireme.io/v1/volumejobs/{}", change.key.name);
            let (api, run, VolumeJob { spec, status, .. }) =
                (api.clone(), run.clone(), VolumeJob::clone(job));
            tokio::task::spawn_blocking(move || {
                let result =
                    run(Place { node: spec.node_name, directory: spec.directory }, spec.request.unwrap());
                api.edit(&path, |job| job["status"] = json!(status.next(result)));
            });
        }
    });
}

/// Returns a server of the cluster `0123abcd` that has not waited for its caches. `count`: its `--backup-retention`.
pub fn server_state(
    api: &FakeApi,
    (server, target): (&str, &Path),
    count: Option<usize>,
    membership: impl Fn() -> Membership + Send + Sync + 'static,
) -> ServerState {
    let options = Options {
        server: server.into(),
        schedule: Schedule::Every(SignedDuration::from_hours(6)),
        retention: 1,
        target: Target::Directory(target.to_owned()),
        public_key: None,
        key_file: target.join("key"),
        seed: [1; 32],
        pki: target.to_owned(),
        encryption_provider_config: None,
        registry: prometheus::Registry::new(),
    };
    let volumes = VolumeOptions {
        retention: None,
        count,
        trials: Schedule::Off,
        is_private: false,
        seed: [1; 32],
        rotations: watch::channel(0).1,
        server_tls: https::config_without_verification().with_no_client_auth(),
    };
    let caches = Caches {
        volumes: Cache::start(Api::all(api.client())),
        claims: Cache::start(Api::all(api.client())),
        namespaces: Cache::start(Api::all(api.client())),
        classes: Cache::start(Api::all(api.client())),
        nodes: Cache::start(Api::all(api.client())),
    };
    ServerState::new(api.client(), "0123abcd-ef", (options, volumes), caches, Arc::new(membership))
}
