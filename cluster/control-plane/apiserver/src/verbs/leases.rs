//! Requests that see the renewals of Leases whose holders send heartbeats. See `registry::storage::renewals`.

use registry::storage::{Object, View, WatchError, WatchRequest, WatchStream};

use super::call::Call;
use super::select::Selection;

fn sees_renewals(call: &Call) -> bool {
    call.request.stage_results.context.sees_renewals
}

/// Returns a view as the client sees it.
pub(super) fn served(call: &Call, view: View) -> View {
    if sees_renewals(call) { call.store().with_renewals(view) } else { view }
}

/// Records the renewal of the Lease that a get names, if that is due.
pub(super) async fn refresh_one(call: &Call) {
    if sees_renewals(call) {
        let key = call.key();
        call.store().refresh_leases(&key, &|lease: &Object| *lease.key == *key).await;
    }
}

/// Records the renewals of the selected Leases, if that is due.
pub(super) async fn refresh(call: &Call, selection: &Selection) {
    if sees_renewals(call) && call.request.query.get("continue").is_empty() {
        call.store().refresh_leases(&selection.prefix, &|lease: &Object| selects(selection, lease)).await;
    }
}

/// Starts a watch of any resource.
pub(super) fn watch(
    call: &Call,
    selection: &Selection,
    request: WatchRequest,
) -> Result<WatchStream, WatchError> {
    if !sees_renewals(call) {
        return call.store().watch(request);
    }
    let selection = selection.clone();
    call.store().watch_with_renewals(request, move |lease| selects(&selection, lease))
}

/// The read itself reports a Lease that cannot be decrypted.
fn selects(selection: &Selection, lease: &Object) -> bool {
    selection.matches(lease).unwrap_or(false)
}
