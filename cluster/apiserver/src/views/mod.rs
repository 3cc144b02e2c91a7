//! Views of objects that Kubernetes does not have. Each is authorized as a request for the object (`request/view.rs`).
//!
//! - `logs`: search in the logs of all nodes; `usage`: usage of the last day; `why`: what holds an object up

mod logs;
mod usage;
mod why;

use std::sync::Arc;

use api::Status;

use crate::authz::AuthorizedRequest;
use crate::in_process::ApiService;
use crate::reply::Reply;
use crate::request::View;
use crate::services::Services;

/// Answers an authorized request. `api` has the permissions of its user.
pub(crate) async fn serve(
    services: &Arc<Services>,
    view: View,
    permitted: AuthorizedRequest,
    api: ApiService,
) -> Result<Reply, Status> {
    match view {
        View::Logs => logs::search(services, &permitted.request, &permitted.user).await,
        View::Usage => usage::history(services, &permitted.request.info).await,
        View::Why => why::explain(services, &permitted.request, &permitted.user, api).await,
    }
}
