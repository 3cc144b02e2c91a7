//! The additions of a feature to the API.

use std::sync::Arc;

use api::json::Value;
use api::{Status, User};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// Body of a request or response of a [`Route`].
pub type ByteStream = BoxStream<'static, std::io::Result<Bytes>>;

/// Answers an authorized request of a user.
pub type Handler = Arc<
    dyn Fn(User, http::Request<ByteStream>) -> BoxFuture<'static, Result<http::Response<ByteStream>, Status>>
        + Send
        + Sync,
>;

/// The kinds, roles and routes of a feature. Its admission checks are part of [`crate::AdmissionConfig`].
#[derive(Clone, Default)]
pub struct Extension {
    /// CustomResourceDefinitions and RBAC objects, with the plurals of their resources. Each start of a server updates them, and
    /// they are created again when they are deleted.
    pub objects: Vec<(&'static str, Value)>,
    /// Groups and plurals of resources with the selectable field `spec.nodeName`. A node may list and watch its own objects, and
    /// write statuses. The feature's admission must keep it to its own statuses.
    pub node_resources: Vec<(&'static str, &'static str)>,
    pub routes: Vec<Route>,
}

/// Paths below `/trireme/`, which RBAC authorizes as non-resource URLs. Their requests have no time limit and take no seats of
/// priority and fairness, so a handler needs limits of its own.
#[derive(Clone)]
pub struct Route {
    pub prefix: &'static str,
    pub handler: Handler,
}

/// Returns the route of a path.
pub(crate) fn route<'e>(extensions: &'e [Extension], path: &str) -> Option<&'e Route> {
    extensions.iter().flat_map(|extension| &extension.routes).find(|route| path.starts_with(route.prefix))
}
