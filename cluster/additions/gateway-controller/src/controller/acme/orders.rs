//! Decides when each certificate is ordered, and repeats what fails.

use super::{
    account,
    issuance::{self, Issued},
    server::{Failure, Server},
};
use crate::{controller::reports::message, plan::Order};
use base::Backoff;
use client::{Api, EventType, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

/// Time limit of one attempt, and of a request for renewal information.
const ATTEMPT: Duration = Duration::from_secs(300);
const INQUIRY: Duration = Duration::from_secs(30);
/// Pause after an attempt: the first, doubled up to the longest. Public servers allow few failures per hour.
const BACKOFF: Backoff = Backoff::exact(Duration::from_secs(120), Duration::from_secs(4 * 3600));
/// Longest pause that a server can ask for.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// Pause after a certificate could not be stored.
const STORE_PAUSE: Duration = Duration::from_secs(20);
/// Intervals of asking for renewal information: the shortest, the default and the longest.
const INQUIRIES: [Duration; 3] =
    [Duration::from_secs(60), Duration::from_secs(6 * 3600), Duration::from_secs(24 * 3600)];
/// Orders in progress: of all namespaces, and of one.
const CONCURRENT_ORDERS: usize = 8;
const CONCURRENT_IN_NAMESPACE: usize = 2;

/// One task for each certificate. It runs until plans no longer contain the same order.
pub struct Orders {
    client: kube::Client,
    recorder: Recorder,
    slots: Arc<Semaphore>,
    namespaces: HashMap<String, Arc<Namespace>>,
    /// By namespace and Secret.
    running: HashMap<(String, String), (Order, AbortOnDropHandle<()>)>,
}

struct Namespace {
    secrets: Api<Secret>,
    recorder: Recorder,
    own_slots: Semaphore,
    slots: Arc<Semaphore>,
    /// Concurrent registrations of a new key could each make an account.
    registering: Mutex<()>,
}

impl Orders {
    pub fn new(client: kube::Client, recorder: Recorder) -> Self {
        let slots = Semaphore::new(CONCURRENT_ORDERS).into();
        Self { client, recorder, slots, namespaces: HashMap::new(), running: HashMap::new() }
    }

    pub fn update(&mut self, orders: &[(Order, bool)]) {
        let mut before = std::mem::take(&mut self.running);
        for (order, is_serving) in orders {
            let key = (order.namespace.clone(), order.secret.clone());
            if let Some(running) = before.remove(&key).filter(|(running, _)| running == order) {
                self.running.insert(key, running);
            } else if *is_serving && !self.running.contains_key(&key) {
                let namespace = self.namespaces.entry(order.namespace.clone()).or_insert_with(|| {
                    Arc::new(Namespace {
                        secrets: Api::namespaced(self.client.clone(), &order.namespace),
                        recorder: self.recorder.clone(),
                        own_slots: Semaphore::new(CONCURRENT_IN_NAMESPACE),
                        slots: self.slots.clone(),
                        registering: Mutex::default(),
                    })
                });
                let task = tokio::spawn(run(order.clone(), namespace.clone()));
                self.running.insert(key, (order.clone(), AbortOnDropHandle::new(task)));
            }
        }
        self.namespaces.retain(|_, namespace| Arc::strong_count(namespace) > 1);
    }
}

async fn run(order: Order, namespace: Arc<Namespace>) {
    if !order.is_due {
        wait_for_renewal(&order, &namespace).await;
    }
    Box::pin(repeat(order, namespace)).await;
}

/// Returns when the server suggests a renewal, as it does before it revokes a certificate.
async fn wait_for_renewal(order: &Order, namespace: &Namespace) {
    let Some(id) = &order.replaces else { return std::future::pending().await };
    let ([shortest, usual, longest], position) = (INQUIRIES, rand::random::<f64>());
    sleep(shortest.mul_f64(position)).await;
    loop {
        let slot = namespace.slots.acquire().await;
        let inquiry = async { Server::new(order)?.renewal_window(&order.directory, id).await };
        let answer = timeout(INQUIRY, Box::pin(inquiry)).await.unwrap_or_else(|late| Err(late.into()));
        drop(slot);
        let failed =
            |error: &Failure| tracing::debug!(secret = order.secret, %error, "no renewal information");
        let Ok(Some((window, pause))) = answer.inspect_err(failed) else {
            sleep(usual).await;
            continue;
        };
        let left = window.start.duration_since(Timestamp::now())
            + window.end.duration_since(window.start).mul_f64(position);
        let left = Duration::try_from(left).unwrap_or_default();
        let pause = pause.unwrap_or(usual).clamp(shortest, longest);
        sleep(left.min(pause)).await;
        if left <= pause {
            return;
        }
    }
}

async fn repeat(order: Order, namespace: Arc<Namespace>) {
    let secrets = &namespace.secrets;
    let secret = &order.secret;
    // If it cannot be read, the attempt fails before it reaches the server.
    let (mut failures, end) = account::pause(&order, secrets).await.ok().flatten().unwrap_or_default();
    sleep(
        Duration::try_from(end.duration_since(Timestamp::now())).unwrap_or_default().min(LONGEST_RETRY_AFTER),
    )
    .await;
    loop {
        let mut pause = BACKOFF.delay_after(failures.saturating_add(1));
        match attempt(&order, &namespace).await {
            Ok(issued) => store(&order, &namespace, issued).await,
            Err((error, retry_after)) => {
                pause = pause.max(retry_after.unwrap_or_default().min(LONGEST_RETRY_AFTER));
                let text = format!(
                    "Cannot get a certificate for Secret {secret}, retrying in {} s: {}",
                    pause.as_secs(),
                    describe(&error)
                );
                namespace.recorder.event(&order.object, EventType::Warning, "CertificateFailed", text);
                if let Err(error) =
                    account::set_pause(&order, secrets, Some((failures + 1, Timestamp::now() + pause))).await
                {
                    tracing::warn!(
                        secret,
                        error = message(&error),
                        "cannot record the pause of an ACME order"
                    );
                }
            }
        }
        failures = failures.saturating_add(1).min(1000);
        sleep(pause).await;
    }
}

/// A failure comes with the pause that the server has asked for.
async fn attempt(order: &Order, namespace: &Namespace) -> Result<Issued, (Failure, Option<Duration>)> {
    let _slots = (namespace.own_slots.acquire().await, namespace.slots.acquire().await);
    let server = Server::new(order).map_err(|error| (error, None))?;
    let steps = async {
        let registering = namespace.registering.lock().await;
        let account = account::register(order, &namespace.secrets, &server).await?;
        drop(registering);
        // A certificate that cannot be stored would count against the server's limits.
        issuance::store(order, &namespace.secrets, None).await?;
        issuance::order(order, &account).await
    };
    let result = timeout(ATTEMPT, steps).await.unwrap_or_else(|late| Err(late.into()));
    result.map_err(|error| (error, *server.retry_after.lock()))
}

/// Repeats the write until it succeeds.
async fn store(order: &Order, namespace: &Arc<Namespace>, issued: Issued) {
    loop {
        let own_order = order.clone();
        let own_namespace = namespace.clone();
        let issued = issued.clone();
        // In a task of its own: the write leads to a plan that aborts this one.
        let write = tokio::spawn(async move {
            let (order, Namespace { secrets, recorder, .. }) = (&own_order, &*own_namespace);
            issuance::store(order, secrets, Some(issued)).await?;
            let text = format!("Got a certificate for Secret {}", order.secret);
            recorder.event(&order.object, EventType::Normal, "CertificateIssued", text);
            // A pause that stays has ended, and only lengthens the next one.
            _ = account::set_pause(order, secrets, None).await;
            Ok(())
        });
        let Err(error) = write.await.unwrap_or_else(|error| Err(error.into())) else { return };
        let text = format!(
            "Cannot store the new certificate in Secret {}, retrying: {}",
            order.secret,
            describe(&error)
        );
        namespace.recorder.event(&order.object, EventType::Warning, "CertificateFailed", text);
        sleep(STORE_PAUSE).await;
    }
}

fn describe(error: &Failure) -> String {
    error.downcast_ref().map_or_else(|| error.to_string(), message)
}
