//! Views of objects that Kubernetes does not have. Each is authorized as a request for the object (`request/view.rs`).
//!
//! - `logs`: search in the logs of all nodes; `usage`: usage of the last day; `why`: what holds an object up
//! - `history`: earlier versions, deleted objects, and undo
//! - `data`: the data of a local volume; `purge`: erases history and kept data
//! - `purge_scope`: the namespace of a purge; `purge_volumes`: selects its volumes; `purge_nodes`: erases them

mod data;
mod history;
mod logs;
mod purge;
mod purge_nodes;
mod purge_scope;
mod purge_volumes;
mod usage;
mod why;

pub(crate) use history::HistoryViews;
pub(crate) use logs::LogSources;

use std::sync::Arc;

use api::Status;
use registry::storage::Store;
use tokio_util::sync::CancellationToken;

use crate::authz::AuthorizedRequest;
use crate::config::Explain;
use crate::in_process::ApiService;
use crate::nodes::Agents;
use crate::reply::Reply;
use crate::request::{OpenRequests, View};

/// The handlers of the views.
pub(crate) struct Views {
    pub history: HistoryViews,
    pub logs: LogSources,
    pub explain: Option<Explain>,
    pub store: Arc<Store>,
    pub agents: Arc<Agents>,
    /// Ends searches that follow the logs.
    pub stop: CancellationToken,
}

/// Answers an authorized request. `api` has the permissions of its user.
pub(crate) async fn serve(
    views: &Views,
    limits: &OpenRequests,
    view: View,
    permitted: AuthorizedRequest,
    api: ApiService,
) -> Result<Reply, Status> {
    let has_other_objects = !matches!(view, View::Logs | View::Usage | View::History | View::Data);
    // The requests for other objects would have all permissions of the impersonated user.
    if has_other_objects && permitted.request.stage_results.impersonation_constraint.get().is_some() {
        let message = "this path is not available with constrained impersonation";
        return Err(Status::failure(403, "Forbidden", message));
    }
    match view {
        View::History => history::list(&views.history, &permitted).await,
        View::Purge => purge::purge(&views.history, &views.agents, &limits.examinations, &permitted).await,
        View::Data => data::state(&views.store, &views.agents, &permitted.request).await,
        View::Deletion => history::deletion(&views.history, &permitted).await,
        View::Deleted => history::deleted(&views.history, &permitted).await,
        View::Undo => history::undo(&views.history, &limits.examinations, &permitted, api).await,
        View::Logs => {
            logs::search(&views.logs, &limits.log_searches, &views.stop, &permitted.request, &permitted.user)
                .await
        }
        View::Usage => usage::history(&views.store, &views.agents, &permitted.request.info).await,
        View::Why => {
            why::explain(views.explain, &limits.examinations, &permitted.request, &permitted.user, api).await
        }
    }
}
