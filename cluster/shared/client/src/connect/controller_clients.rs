//! API clients whose requests have a header that the API server accepts only from the controller manager.

use crate::in_process;
use http::{HeaderName, HeaderValue, Request};
use kube::client::Body;
use tower::service_fn;

/// Returns a client for the resources that the API server itself serves, also if an APIService claims their group and version.
pub fn without_aggregation(client: &kube::Client) -> kube::Client {
    with_header(client, "trireme-skip-aggregation", "true")
}

/// Returns a client whose requests admission and the audit log attribute to a service account in `kube-system`. The
/// outermost call counts.
pub fn as_controller(client: &kube::Client, account: &'static str) -> kube::Client {
    with_header(client, api::user::CONTROLLER_HEADER, account)
}

fn with_header(client: &kube::Client, name: &'static str, value: &'static str) -> kube::Client {
    let client = client.clone();
    in_process(service_fn(move |mut request: Request<Body>| {
        request.headers_mut().entry(HeaderName::from_static(name)).or_insert(HeaderValue::from_static(value));
        let client = client.clone();
        async move { client.send(request).await }
    }))
}
