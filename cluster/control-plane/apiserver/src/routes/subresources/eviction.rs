//! The subresource `eviction` of pods.

use api::Status;
use api::json::json;
use api::writes::codec::{OwnKind, decode_as};
use api::writes::delete::DeleteOptions;
use http::StatusCode;

use crate::eviction::{Eviction, EvictionHandler};
use crate::reply::{self, Reply};
use crate::verbs::Call;

const KIND: OwnKind<'_> = OwnKind { group: "policy", version: "v1", kind: "Eviction" };

/// Serves `pods/NAME/eviction`.
pub(crate) async fn evict(call: &Call, handler: Option<&dyn EvictionHandler>) -> Result<Reply, Status> {
    let (body, content_type) = call.request.read_body().await?;
    let mut eviction = decode_as(&body, content_type, KIND)?;
    if let Some(name) = eviction["metadata"]["name"].as_str().filter(|n| *n != call.name()) {
        return Err(Status::bad_request(format!(
            "name in URL does not match name in Eviction object: {:?} {name:?}",
            call.name()
        )));
    }
    let dry_run = DeleteOptions::parse(&eviction["deleteOptions"])?.dry_run;
    call.admit_unstored(call.name(), dry_run, &mut eviction).await?;
    let mut options = DeleteOptions::parse(&eviction["deleteOptions"])?;
    // A dry run stays one, even if mutating admission has replaced the options.
    options.dry_run |= call.request.query.dry_run()? || dry_run;
    let manager = call.field_manager();
    let mut write = call.write(&manager, None)?;
    write.dry_run |= options.dry_run;
    let write = &write;
    let options = &options;
    let writer = call.writer();
    let attempt = |view| Eviction { writer, write, options, view, name: call.name() }.run(handler);
    let warning = writer.attempt(attempt).await??;
    let status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    let mut reply = reply::value(StatusCode::CREATED, call.accept.without_table(), &status, call.pretty());
    reply::warn(&mut reply, warning.as_slice());
    Ok(reply)
}
