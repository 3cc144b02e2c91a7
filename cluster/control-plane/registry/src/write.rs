//! A write and what its stages share.

use std::sync::Arc;

use api::json::Value;
use api::writes::steps::encode;
use api::{Ctx, Resource, Status, User};
use std::time::Duration;
use store::{Op, Precondition, Put};

use crate::request::context::RequestContext;
use crate::request::offload;
use crate::storage::{Object, Store, View};

/// Kubernetes' default of `--event-ttl`.
const EVENT_TTL: Duration = Duration::from_secs(3600);

/// Maximum size of an object in bytes, like etcd's request limit for Kubernetes.
pub const MAX_OBJECT_BYTES: usize = 3 << 19;

/// Admission operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    /// Returns the name in webhook rules and AdmissionReviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// Context of a write, the same for all its attempts.
#[derive(Clone, Copy)]
pub struct Write<'c> {
    /// In the version that the client requested.
    pub resource: &'c Arc<Resource>,
    /// In the version that is stored, which the stages work on.
    pub storage: &'c Arc<Resource>,
    pub subresource: Option<&'c str>,
    pub namespace: &'c str,
    pub user: &'c User,
    pub manager: &'c str,
    pub dry_run: bool,
    /// Lease that the writer must still hold.
    pub epoch: Option<&'c Precondition>,
    /// State of the client's request; `None` for writes of the server itself.
    pub request: Option<&'c RequestContext>,
}

/// Returns a random UUID. Unlike `Uuid::new_v4`, it makes no system call.
pub fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

impl Write<'_> {
    /// Returns the impure inputs of the pure stages: time, random values and the user.
    pub fn ctx(&self) -> Ctx {
        Ctx {
            now: jiff::Timestamp::now(),
            uid: new_uid(),
            name_suffix: name_suffix(),
            namespace: Some(self.namespace.to_owned()).filter(|n| !n.is_empty()),
            user: self.user.clone(),
            dry_run: self.dry_run,
        }
    }

    /// See [`Load::record_size`](crate::request::offload::Load::record_size).
    pub async fn record_size(&self, bytes: usize) {
        if let Some(request) = self.request {
            request.load.record_size(bytes).await;
        }
    }

    /// Returns a view as the writer sees it.
    pub(crate) fn served(&self, store: &Store, view: View) -> View {
        if self.request.is_some_and(|request| request.sees_renewals) {
            store.with_renewals(view)
        } else {
            view
        }
    }

    pub fn key(&self, name: &str) -> String {
        self.storage.key(self.namespace, name)
    }

    pub fn not_found(&self, name: &str) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, name)
    }

    pub fn modified(&self, name: &str) -> Status {
        Status::modified(&self.resource.group, &self.resource.plural, name)
    }
}

/// A stored object with its parsed value.
#[derive(Clone)]
pub struct Stored {
    pub object: Object,
    pub value: Value,
    /// Its stored version is no longer the storage version.
    pub stale: bool,
    /// Set if conversion, defaulting or pruning may change the stored form even when `value` is written unchanged.
    pub is_converted: bool,
}

impl Stored {
    /// Reads the object at a key.
    pub fn read(view: &View, key: &str) -> Result<Option<Stored>, Status> {
        view.get(key).map(Self::parse).transpose()
    }

    pub fn parse(object: Object) -> Result<Stored, Status> {
        let value = offload::run(object.size(), || object.parse_value())?;
        Ok(Stored { object, value, stale: false, is_converted: false })
    }

    /// Returns the precondition that the object has not changed.
    pub fn precondition(&self) -> Precondition {
        self.object.precondition()
    }
}

/// Additional preconditions and operations in the transaction of an object's change.
#[derive(Default)]
pub struct TxnAdditions {
    pub preconditions: Vec<Precondition>,
    pub ops: Vec<Op>,
}

/// Encodes an object for the store.
pub fn encoded(resource: &Arc<Resource>, key: String, object: &Value) -> Result<Put, Status> {
    let encoded = encode(resource, object);
    if encoded.bytes.len() > MAX_OBJECT_BYTES {
        let message =
            format!("the object has {} bytes, the limit is {MAX_OBJECT_BYTES}", encoded.bytes.len());
        return Err(Status::request_entity_too_large(message));
    }
    let is_event = resource.kind == "Event" && resource.plural == "events";
    Ok(Put {
        key,
        value: encoded.bytes,
        splice_at: Some(encoded.splice_at),
        labels: encoded.labels,
        fields: encoded.fields,
        ttl: is_event.then_some(EVENT_TTL),
    })
}

/// Returns five characters of Kubernetes' alphabet for generated names, which cannot form words.
fn name_suffix() -> String {
    use rand::seq::IndexedRandom;
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut rng = rand::rng();
    (0..5).map(|_| *ALPHABET.choose(&mut rng).unwrap_or(&b'x') as char).collect()
}
