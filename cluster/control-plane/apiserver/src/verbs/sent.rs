//! The object in the body of a create or update.

use api::Status;
use api::json::Value;
use api::writes::steps::decode;
use bytes::Bytes;
use parking_lot::Mutex;

use super::call::Call;

/// Gives each attempt at a write the decoded object. Nearly all writes need one attempt, so no copy is kept while it waits
/// for its commit: further attempts decode the body again.
pub(super) struct SentObject<'c> {
    call: &'c Call,
    body: Bytes,
    content_type: &'c str,
    first: Mutex<Option<Value>>,
    /// The object has a `generateName` in place of a name.
    pub generates_name: bool,
    pub warnings: Vec<String>,
}

impl<'c> SentObject<'c> {
    /// Reads and decodes the body.
    pub async fn read(call: &'c Call) -> Result<Self, Status> {
        let (body, content_type) = call.request.read_body().await?;
        let decoded = decode(&body, content_type, &call.resource, call.field_validation()?)?;
        call.request.record_object(&decoded.object);
        let generates_name = registry::pipeline::generates_name(&decoded.object);
        let first = Mutex::new(Some(decoded.object));
        Ok(Self { call, body, content_type, first, generates_name, warnings: decoded.warnings })
    }

    pub fn take(&self) -> Result<Value, Status> {
        let Self { call, body, content_type, .. } = self;
        let first = self.first.lock().take();
        first.map_or_else(
            || Ok(decode(body, content_type, &call.resource, call.field_validation()?)?.object),
            Ok,
        )
    }
}
