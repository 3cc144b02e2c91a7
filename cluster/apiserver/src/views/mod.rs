//! Views of objects that Kubernetes does not have. Each is authorized as a request for the object (`request/view.rs`).
//!
//! - `logs`: search in the logs of all nodes; `usage`: usage of the last day; `why`: what holds an object up
//! - `history`: earlier versions, deleted objects, and undo

mod history;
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
    let has_other_objects = !matches!(view, View::Logs | View::Usage | View::History);
    // The requests for other objects would have all permissions of the impersonated user.
    if has_other_objects && permitted.request.stage_results.impersonation_constraint.get().is_some() {
        let message = "this path is not available with constrained impersonation";
        return Err(Status::failure(403, "Forbidden", message));
    }
    match view {
        View::History => history::list(services, &permitted).await,
        View::Purge => history::purge(services, &permitted).await,
        View::Deletion => history::deletion(services, &permitted).await,
        View::Deleted => history::deleted(services, &permitted).await,
        View::Undo => history::undo(services, &permitted, api).await,
        View::Logs => logs::search(services, &permitted.request, &permitted.user).await,
        View::Usage => usage::history(services, &permitted.request.info).await,
        View::Why => why::explain(services, &permitted.request, &permitted.user, api).await,
    }
}
