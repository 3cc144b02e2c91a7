//! API aggregation, like kube-aggregator: requests for group-versions whose APIService refers to a Service are
//! proxied to that Service, the backend. Clients see one API.
//!
//! - Requests for such a group-version are authenticated and authorized here, then proxied. The backend gets the user
//!   in `X-Remote-*` headers, authenticated by a front-proxy certificate.
//! - An unavailable or slow backend affects only its own requests: discovery returns its last known resources, marked
//!   as stale.
//!
//! Map:
//! - `service`: a parsed APIService; `priorities`: group and version priorities of built-in groups
//! - `table`: all APIServices and their backends; `backend_tasks`: one task per backend
//! - `register`: the APIServices of group-versions that this server serves itself
//! - `backend`: connections; `headers`: forwarded headers; `proxy`: proxies a request
//! - `condition`, `availability`: the condition `Available` of APIServices
//! - `fetch`, `backend_documents`: documents of the backends; `discovery`: discovery of all groups; `openapi`: merged
//!   schemas
//! - `trust`: the ConfigMap with the CAs that backends use to authenticate requests
//! - `metrics`

mod availability;
mod backend;
mod backend_documents;
mod backend_tasks;
mod condition;
mod discovery;
mod fetch;
mod headers;
mod metrics;
mod openapi;
mod priorities;
mod proxy;
mod register;
mod service;
mod table;
mod trust;

pub(crate) use table::Aggregator;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use self::backend::Backend;
use crate::health::Startup;
use crate::reply::Reply;
use crate::request::{Request, RequestInfo};
use api::User;
use api::json::Value;

/// API aggregation of this server.
pub(crate) struct Aggregation {
    aggregator: Arc<Aggregator>,
    documents: discovery::Cache,
    schemas: openapi::Cache,
}

impl Aggregation {
    pub(crate) fn new(aggregator: Aggregator) -> Self {
        let aggregator = Arc::new(aggregator);
        Self { aggregator, documents: discovery::Cache::default(), schemas: openapi::Cache::default() }
    }

    /// Returns the background tasks.
    pub(crate) fn tasks(&self, startup: &Startup) -> Vec<(&'static str, BoxFuture<'static, ()>)> {
        let aggregator = || self.aggregator.clone();
        vec![
            ("APIService table", Box::pin(table::task(aggregator(), startup.clone()))),
            ("APIService registration", Box::pin(register::task(aggregator(), startup.clone()))),
            ("APIService availability", Box::pin(availability::task(aggregator()))),
            ("aggregated discovery", Box::pin(fetch::task(aggregator()))),
            ("authentication of extensions", Box::pin(trust::task(aggregator(), startup.clone()))),
        ]
    }

    /// Returns the backend for a request; none if this server handles it.
    pub(crate) fn backend_of(&self, info: &RequestInfo) -> Option<Arc<Backend>> {
        if info.is_resource {
            return self.aggregator.backend(&info.group, &info.version);
        }
        let mut segments = info.path.split('/').filter(|s| !s.is_empty());
        let apis = segments.next()?;
        let group = segments.next()?;
        let version = segments.next()?;
        match (apis, segments.next()) {
            ("apis", None) => self.aggregator.backend(group, version),
            ("openapi", Some(_)) => {
                // `/openapi/v3/apis/GROUP/VERSION`
                let path = info.path.strip_prefix("/openapi/v3/apis/")?.trim_end_matches('/');
                let (group, version) = path.split_once('/')?;
                self.aggregator.backend(group, version)
            }
            _ => None,
        }
    }

    /// Forwards a request to a backend.
    pub(crate) async fn proxy(&self, backend: &Arc<Backend>, request: &Request, user: &User) -> Reply {
        proxy::proxy(&self.aggregator, backend, request, user).await
    }

    /// Returns the APIGroupList of `/apis`.
    pub(crate) fn groups(&self) -> Value {
        discovery::groups(&self.aggregator.writer.served.get(), &self.aggregator.table())
    }

    /// Returns the APIGroup of `/apis/GROUP`; none if the group does not exist.
    pub(crate) fn group(&self, name: &str) -> Option<Value> {
        discovery::group(&self.aggregator.writer.served.get(), &self.aggregator.table(), name)
    }

    /// Returns the aggregated discovery document of `/apis`.
    pub(crate) fn aggregated(&self) -> Bytes {
        discovery::aggregated(self.aggregator.writer.served.get(), &self.aggregator, &self.documents)
    }

    pub(crate) fn openapi_v2_json(&self) -> Bytes {
        openapi::v2_json(&self.aggregator.writer.served.get(), &self.aggregator.table(), &self.schemas)
    }

    pub(crate) fn openapi_v2_protobuf(&self) -> Bytes {
        openapi::v2_protobuf(&self.aggregator.writer.served.get(), &self.aggregator.table(), &self.schemas)
    }

    /// Returns the index `/openapi/v3`.
    pub(crate) fn openapi_v3_index(&self) -> Bytes {
        openapi::v3_index(&self.aggregator.writer.served.get(), &self.aggregator.table())
    }
}
