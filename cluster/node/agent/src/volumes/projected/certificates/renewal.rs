//! Task that obtains and renews one pod certificate: executes the plans of its [`State`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use pki::new_keys::NewKey;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::requests::CertificateRequests;
use super::saved::SavedFile;
use super::state::{CertificateError, Credential, MAX_JITTER, Observed, Pending, State};
use crate::common::blocking;
use crate::common::events::EventRecorder;
use crate::pod::spec;

/// Longest wait between two plans. Warnings become due meanwhile, and the machine's clock may be set.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Name of a volume, and index of a source in it.
pub type SourceKey = (String, usize);
/// Certificates of one pod.
pub type Credentials = BTreeMap<SourceKey, Result<Credential, CertificateError>>;

pub struct Renewal {
    pub requests: Arc<CertificateRequests>,
    pub events: EventRecorder,
    pub pod: Arc<Pod>,
    pub source_key: SourceKey,
    pub source: PodCertificateProjection,
    pub file: SavedFile,
    pub credentials: watch::Sender<Credentials>,
}

impl Renewal {
    /// Runs until `stop` is cancelled. Completes a write in progress, so that no key is left after the pod's removal.
    pub async fn run(self, mut state: State, stop: CancellationToken) {
        let cache = self.requests.watch();
        let mut changes = cache.later_changes();
        let mut written = state.saved.clone();
        let mut unused_key = None;
        while !stop.is_cancelled() {
            // The revision is read first: the cache then has at least the requests up to it.
            let revision = cache.is_current().then(|| cache.revision());
            let pending = state.saved.pending.as_ref();
            let request = pending.and_then(|pending| cache.get(spec::namespace(&self.pod), &pending.name));
            let observed = Observed { request: request.as_deref(), revision };
            let plan = state.step(observed, Timestamp::now(), MAX_JITTER.mul_f64(rand::random()));
            for (reason, message) in plan.warnings {
                self.events.pod(&self.pod, None, true, reason, message);
            }
            if state.saved != written {
                let file = self.file.clone();
                let saved = state.saved.clone();
                match blocking::run(move || file.write(&saved)).await {
                    Ok(()) => written = state.saved.clone(),
                    Err(error) => {
                        tracing::warn!(pod = %spec::display(&self.pod), error, "pod certificate not saved")
                    }
                }
            }
            self.publish(&state);
            let wait = plan.request_at.map_or(CHECK_INTERVAL, |at| {
                Duration::try_from(at.duration_since(Timestamp::now())).unwrap_or_default()
            });
            if !wait.is_zero() {
                let change = tokio::time::timeout(wait.min(CHECK_INTERVAL), changes.next());
                stop.run_until_cancelled(change).await;
            } else if let Some(result) = stop.run_until_cancelled(self.request(&mut unused_key)).await {
                if let Err(error) = &result {
                    tracing::warn!(pod = %spec::display(&self.pod), error, "pod certificate not requested");
                }
                state.requested(result, Timestamp::now());
            }
        }
    }

    /// Creates a request with a new key. After a failure, `unused_key` keeps the key for the next attempt.
    async fn request(&self, unused_key: &mut Option<NewKey>) -> Result<Pending, String> {
        let key = match unused_key.take() {
            Some(key) => key,
            None => self.requests.generate_key(&self.source.key_type).await?,
        };
        let created = self.requests.create(&self.pod, &self.source, &key).await;
        created.inspect_err(|_| *unused_key = Some(key))
    }

    fn publish(&self, state: &State) {
        let new = state.credential();
        self.credentials
            .send_if_modified(|all| all.insert(self.source_key.clone(), new.clone()) != Some(new));
    }
}
