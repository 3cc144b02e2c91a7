//! Follows the rotation of the cluster's keys: makes this server's keys agree with the state that the rotation's
//! controller has written, reports them, and gives them to servers that lack them. See [`pki::rotation`] for the
//! procedure and the reasons.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::json::{Value, json};
use api::well_known::SYSTEM_NAMESPACE;
use api::{Status, User};
use jiff::Timestamp;
use registry::storage::wait_for_change;

use crate::authn::Authn;
use crate::health::{Startup, Step};
use crate::peers::key_reports::{CONFIG_MAPS, reports};
use pki::rotation::{Phase, REPORT_PREFIX, Report, STATE_CONFIG_MAP, State, conforms, state_to_restore};
use pki::{KeyUpdate, PendingKeyRequest, Pki, PkiError, describe, seal};
use registry::pipeline::{ObjectRef, Writer, server_write};
use registry::storage::{STORE_BACKOFF, View, WatchRequest};
use registry::write::Stored;

/// Maximum interval between checks for renewed certificates to report.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval of checks while work is left, for conditions that cause no event.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn follow(
    server_name: String,
    pki: Pki,
    writer: Arc<Writer>,
    authn: Arc<Authn>,
    startup: Startup,
) {
    startup.wait_for(&[Step::Bootstrap]).await;
    let last = pki.load_rotation_state();
    let mut follower =
        KeyFollower { server_name, pki: pki.clone(), writer: writer.clone(), authn, asking: None, last };
    let mut backoff = STORE_BACKOFF;
    let mut leadership = writer.store.leadership();
    let mut changes = pki.changes();
    loop {
        let Ok(view) = writer.store.local_view().await else {
            tokio::time::sleep(backoff.next_delay()).await;
            continue;
        };
        let prefix = format!("{CONFIG_MAPS}trireme-");
        let request = WatchRequest { prefix, from: view.revision(), field: None };
        let Ok(mut events) = writer.store.follow(request) else { continue };
        drop(view);
        loop {
            let is_idle = follower.step().await;
            tokio::select! {
                is_open = wait_for_change(&mut events) => if !is_open { break },
                changed = leadership.changed() => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(if is_idle { CHECK_INTERVAL } else { BUSY_CHECK_INTERVAL }) => {}
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

struct KeyFollower {
    server_name: String,
    pki: Pki,
    writer: Arc<Writer>,
    /// Its cache of tokens is cleared when the keys change.
    authn: Arc<Authn>,
    /// Pending request for keys.
    asking: Option<PendingKeyRequest>,
    /// State with which this server's keys were last made to agree.
    last: Option<State>,
}

/// Error of a step, which is retried.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{0}")]
    Api(Status),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Seal(#[from] pki::SealError),
    #[error("cannot parse the ConfigMap {name}: {source}")]
    Parse { name: String, source: serde_json::Error },
}

impl From<Status> for StepError {
    fn from(status: Status) -> Self {
        StepError::Api(status)
    }
}

impl KeyFollower {
    /// Runs one step. Returns true if no rotation is in progress.
    async fn step(&mut self) -> bool {
        match self.try_step().await {
            Ok(is_idle) => is_idle,
            Err(StepError::Api(status)) if status.code >= 500 => {
                tracing::debug!("key rotation step failed: {status}");
                false
            }
            Err(error) => {
                tracing::warn!("key rotation step failed: {error}");
                false
            }
        }
    }

    async fn try_step(&mut self) -> Result<bool, StepError> {
        let generation = self.pki.generation();
        let view = self.writer.store.local_view().await?;
        let state: Option<State> = parse_field(&view, STATE_CONFIG_MAP, "state")?;
        let last = self.last.as_ref();
        if let Some(again) = last.and_then(|last| state_to_restore(last, state.as_ref(), Timestamp::now())) {
            tracing::warn!("the cluster's record of the last key rotation is missing; writing it again");
            self.write_state(state.as_ref(), &again).await?;
            return Ok(false);
        }
        if let Some(state) = &state {
            self.update_keys(state, generation)?;
            self.save_state(state);
        }
        self.report(&view).await?;
        let Some(state) = state else { return Ok(true) };
        self.seal_for_others(&view, &state).await?;
        Ok(state.phase == Phase::Stable && self.asking.is_none())
    }

    /// Makes this server's keys agree with the state, or requests missing ones.
    fn update_keys(&mut self, state: &State, generation: u64) -> Result<(), StepError> {
        let pki = &self.pki;
        let me = self.writer.store.status().id;
        if self.asking.as_ref().is_some_and(|asking| !asking.is_for_rotation(state.number)) {
            self.asking = None;
        }
        let is_for_this_server = |asking: &PendingKeyRequest| {
            state.sealed_keys.get(&me).filter(|sealed| sealed.recipient_key == asking.request.public)
        };
        let sealed = self.asking.as_ref().and_then(is_for_this_server);
        let more = match (sealed, pki.shared_secret(&state.fingerprints)) {
            (Some(sealed), Some(common)) => match self.asking.take().map(|a| a.open(&common, sealed)) {
                Some(Ok(files)) => Some(files),
                Some(Err(error)) => return Err(error.into()),
                None => None,
            },
            _ => None,
        };
        match pki.update_keys(generation, &state.fingerprints, more.as_ref())? {
            KeyUpdate::Unchanged => {}
            KeyUpdate::Changed => {
                // Tokens that were verified with a removed key must be verified again.
                self.authn.tokens.clear();
                // Peers whose CA was removed have to reconnect with a certificate of the new one.
                self.writer.store.close_untrusted_peers(&pki.peer_trust());
                tracing::info!(phase = ?state.phase, "changed the keys of this server");
            }
            KeyUpdate::Missing if self.asking.is_none() => match pki.shared_secret(&state.fingerprints) {
                Some(common) => self.asking = Some(PendingKeyRequest::new(&common, me, state.number)?),
                None => {
                    tracing::warn!("the keys of this server differ from those recorded in the cluster")
                }
            },
            KeyUpdate::Missing | KeyUpdate::Postponed => {}
        }
        Ok(())
    }

    /// Stores the state with which the keys agree.
    fn save_state(&mut self, state: &State) {
        let pki = &self.pki;
        let state = State { sealed_keys: BTreeMap::new(), waiting: Vec::new(), ..state.clone() };
        if self.last.as_ref() == Some(&state) || !conforms(&pki.fingerprints(), &state.fingerprints) {
            return;
        }
        if let Err(error) = pki.save_rotation_state(&state) {
            // The keys are correct; the state is only needed after restoring a snapshot.
            tracing::warn!(%error, "cannot save the state of the key rotation beside the keys");
        }
        self.last = Some(state);
    }

    /// Reports the keys and certificates of this server if they have changed.
    async fn report(&self, view: &View) -> Result<(), StepError> {
        let pki = &self.pki;
        let member = self.writer.store.status().id;
        let mut certificates = Vec::new();
        let keys = pki.keys();
        let lists = [
            ("cluster CA", &keys.cluster),
            ("peer CA", &keys.peers),
            ("front proxy CA", &keys.front_proxies),
        ];
        for (usage, list) in lists {
            for (n, authority) in list.all().iter().enumerate() {
                let usage = if n == 0 { usage.to_owned() } else { format!("{usage}, trusted") };
                certificates.push(describe(&usage, authority.pem())?);
            }
        }
        certificates.extend(pki.presented_certificates());
        let key_request = self.asking.as_ref().map(|asking| asking.request.clone());
        let name = self.server_name.clone();
        let report =
            Report { member, server: name, fingerprints: pki.fingerprints(), key_request, certificates };
        let text = json(&report);
        let name = format!("{REPORT_PREFIX}{member}");
        if read_field(view, &name, "report").is_some_and(|known| known == text) {
            return Ok(());
        }
        update_config_map(&self.writer, &name, |data| set_field(data, "report", &text))
            .await
            .map_err(Into::into)
    }

    /// Seals the keys for servers that lack them. Done by the leader if it has the keys, otherwise by the first
    /// server that has them.
    async fn seal_for_others(&self, view: &View, state: &State) -> Result<(), StepError> {
        let pki = &self.pki;
        let status = self.writer.store.status();
        if !conforms(&pki.fingerprints(), &state.fingerprints) {
            return Ok(());
        }
        let reports = reports(view);
        let has = |id: &u64| {
            reports.get(id).is_some_and(|report| conforms(&report.fingerprints, &state.fingerprints))
        };
        let first = status.leader.filter(|id| has(id)).or_else(|| reports.keys().copied().find(|id| has(id)));
        if first != Some(status.id) {
            return Ok(());
        }
        let Some(common) = pki.shared_secret(&state.fingerprints) else { return Ok(()) };
        let mut next = state.clone();
        for (id, report) in &reports {
            let Some(want) = &report.key_request else { continue };
            let is_member = status.members.iter().any(|member| member.id == *id);
            if !is_member
                || state.sealed_keys.get(id).is_some_and(|sealed| sealed.recipient_key == want.public)
            {
                continue;
            }
            match seal(&pki.files(), &common, want, *id, state.number) {
                Ok(sealed) => drop(next.sealed_keys.insert(*id, sealed)),
                Err(error) => {
                    tracing::warn!(member = id, %error, "cannot encrypt the keys for another server")
                }
            }
        }
        self.write_state(Some(state), &next).await
    }

    /// Stores the new state, unless it was changed concurrently: then the next step decides again.
    async fn write_state(&self, from: Option<&State>, to: &State) -> Result<(), StepError> {
        if from == Some(to) {
            return Ok(());
        }
        let before = from.map(json);
        let text = json(to);
        update_config_map(&self.writer, STATE_CONFIG_MAP, |data| {
            if data["state"].as_str() != before.as_deref() {
                return false;
            }
            set_field(data, "state", &text);
            true
        })
        .await
        .map_err(Into::into)
    }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Returns one field of a ConfigMap in kube-system.
fn read_field(view: &View, name: &str, field: &str) -> Option<String> {
    let object = view.get(&format!("{CONFIG_MAPS}{name}"))?;
    let value = Stored::parse(object).ok()?.value;
    value["data"][field].as_str().map(str::to_owned)
}

fn parse_field<T: serde::de::DeserializeOwned>(
    view: &View,
    name: &str,
    field: &str,
) -> Result<Option<T>, StepError> {
    let text = read_field(view, name, field);
    let parse = |text: String| {
        serde_json::from_str(&text).map_err(|source| StepError::Parse { name: name.to_owned(), source })
    };
    text.map(parse).transpose()
}

fn set_field(data: &mut Value, field: &str, text: &str) -> bool {
    let differs = data[field] != text;
    data[field] = text.into();
    differs
}

/// Changes the data of a ConfigMap in kube-system, and creates it if it does not exist.
async fn update_config_map(
    writer: &Writer,
    name: &str,
    edit: impl Fn(&mut Value) -> bool,
) -> Result<(), Status> {
    let mut data = json!({});
    if writer.store.local_view().await?.get(&format!("{CONFIG_MAPS}{name}")).is_none() && edit(&mut data) {
        let serving = writer.served.get();
        let kind = serving.resource_set.preferred("", "configmaps").ok_or_else(Status::no_such_path)?;
        let user = User::server();
        let write = server_write(kind, SYSTEM_NAMESPACE, &user);
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": SYSTEM_NAMESPACE}, "data": data,
        });
        match writer.create(&write, object).await {
            Err(status) if status.reason == "AlreadyExists" => {}
            made => return made.map(|_| ()),
        }
    }
    let object =
        ObjectRef { group: "", plural: "configmaps", namespace: SYSTEM_NAMESPACE, name, subresource: None };
    writer
        .change(&object, |object| {
            if !object["data"].is_object() {
                object["data"] = json!({});
            }
            edit(&mut object["data"])
        })
        .await
}
