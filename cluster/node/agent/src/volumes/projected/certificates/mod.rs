//! Pod certificates: the projected volume source `podCertificate`. Each source has a task that works beside the pod's
//! volumes, so that no update of a file waits for a signer.
//!
//! - `state`: decisions (pure); `renewal`: the task that executes them; `requests`: PodCertificateRequests
//! - `saved`: state for the next agent, in the memory file system

mod renewal;
mod requests;
mod saved;
mod state;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::common::blocking;
use crate::common::events::EventRecorder;
use crate::pod::spec;
use crate::volumes::layout::Layout;
pub use renewal::Credentials;
use renewal::{Renewal, SourceKey};
pub use requests::CertificateRequests;
use saved::SavedFile;
pub use state::{CertificateError, Credential};
use state::{MAX_PER_POD, Saved, State};

/// Certificates of one pod. Their tasks end when it is dropped.
pub struct PodCertificates {
    requests: Arc<CertificateRequests>,
    events: EventRecorder,
    credentials: watch::Sender<Credentials>,
    tasks: Mutex<JoinSet<()>>,
    stop: CancellationToken,
}

impl PodCertificates {
    pub fn new(requests: Arc<CertificateRequests>, events: EventRecorder) -> Self {
        PodCertificates {
            requests,
            events,
            credentials: watch::Sender::default(),
            tasks: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Loads the certificates of a previous agent, and starts to request and renew them. Later calls do nothing.
    pub async fn start(&self, layout: &Layout, pod: &Arc<Pod>) {
        let mut tasks = self.tasks.lock().await;
        if self.stop.is_cancelled() || !self.credentials.borrow().is_empty() {
            return;
        }
        let sources = sources(pod);
        if sources.len() > MAX_PER_POD {
            let refused = sources.into_iter().map(|(key, _)| (key, Err(CertificateError::TooMany)));
            self.credentials.send_replace(refused.collect());
            return;
        }
        for ((volume, index), source) in sources {
            let file = SavedFile::new(layout, spec::uid(pod), &volume, index);
            let to_read = file.clone();
            let state = State::new(blocking::run(move || to_read.read()).await.unwrap_or_else(|error| {
                tracing::warn!(pod = %spec::display(pod), error, "saved pod certificate unreadable: requesting a new one");
                Saved::default()
            }));
            let renewal = Renewal {
                requests: self.requests.clone(),
                events: self.events.clone(),
                pod: pod.clone(),
                source_key: (volume, index),
                source: source.clone(),
                file,
                credentials: self.credentials.clone(),
            };
            // The initial state is no change: the caller reads it next.
            self.credentials.send_if_modified(|all| {
                all.insert(renewal.source_key.clone(), state.credential());
                false
            });
            tasks.spawn(renewal.run(state, self.stop.clone()));
        }
    }

    pub fn current(&self) -> Credentials {
        self.credentials.borrow().clone()
    }

    /// Returns a receiver that is notified of new certificates and errors.
    pub fn changes(&self) -> watch::Receiver<Credentials> {
        self.credentials.subscribe()
    }

    /// Returns once no more files are written.
    pub async fn stop(&self) {
        self.stop.cancel();
        let mut tasks = self.tasks.lock().await;
        while tasks.join_next().await.is_some() {}
    }
}

fn sources(pod: &Pod) -> Vec<(SourceKey, &PodCertificateProjection)> {
    let mut found = Vec::new();
    for volume in spec::spec(pod).volumes.iter().flatten() {
        let all =
            volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()).enumerate();
        found.extend(all.filter_map(|(index, source)| {
            Some(((volume.name.clone(), index), source.pod_certificate.as_ref()?))
        }));
    }
    found
}
