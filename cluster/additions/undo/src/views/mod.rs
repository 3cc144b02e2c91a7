//! Answers the requests for the history, which the server has authorized as requests for its objects.
//!
//! - `history`: earlier versions, deleted objects, and undo
//! - `data`: the data of a local volume; `purge`: erases history and kept data
//! - `purge_scope`: the namespace of a purge; `purge_volumes`: selects its volumes; `purge_nodes`: erases them

mod data;
mod history;
mod purge;
mod purge_nodes;
mod purge_scope;
mod purge_volumes;

use api::Status;
use api::json::Value;
use apiserver::{View, ViewRequest};

use crate::history::History;

pub(crate) async fn serve(view: View, history: &History, request: &ViewRequest<'_>) -> Result<Value, Status> {
    match view {
        View::History => history::list(history, request).await,
        View::Deletion => history::deletion(history, request).await,
        View::Deleted => history::deleted(history, request).await,
        View::Undo => history::undo(history, request).await,
        View::Purge => purge::purge(history, request).await,
        View::Data => data::state(request).await,
        _ => Err(Status::no_such_path()),
    }
}
