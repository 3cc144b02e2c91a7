//! Computes the backends that a proxy has once it has caught up with the EndpointSlices. No I/O.

use crate::{
    check::Objects,
    plan::{
        current_endpoints,
        secrets::{ROUTES_KEY, data},
        workload::ENDPOINTS_KEY,
    },
};
use gateway::config::{
    Address,
    files::{self, EndpointChanges},
};
use k8s_openapi::api::{
    core::v1::{Secret, Service},
    discovery::v1::EndpointSlice,
};
use kube::ResourceExt;
use std::{io, net::IpAddr, sync::Arc};

/// The Services of a cluster with their endpoints.
pub struct Backends(Objects);

impl Backends {
    pub fn new(services: Vec<Service>, slices: Vec<EndpointSlice>) -> Self {
        let mut objects = Objects::default();
        for service in services {
            let key = (service.namespace().unwrap_or_default(), service.name_any());
            objects.services.insert(key, Arc::new(service));
        }
        for slice in slices {
            let service = slice.labels().get("kubernetes.io/service-name").cloned().unwrap_or_default();
            let key = (slice.namespace().unwrap_or_default(), service);
            objects.slices.entry(key).or_default().push(Arc::new(slice));
        }
        Self(objects)
    }

    /// Returns `NAMESPACE/SERVICE` and the address of each backend of the proxy with these Secrets, or `None` while they have
    /// outdated endpoints.
    ///
    /// # Errors
    /// The table is malformed or incomplete.
    pub fn of_proxy(&self, secrets: &[&Secret]) -> io::Result<Option<Vec<(String, IpAddr)>>> {
        let file =
            |key: &str| secrets.iter().find_map(|own| data(Some(*own)).get(key)).map(|own| own.0.clone());
        let Some(routes) = file(ROUTES_KEY) else { return Ok(Some(Vec::new())) };
        let config = files::load(&routes, |part| file(part).ok_or_else(|| io::ErrorKind::NotFound.into()))?;
        let changes = file(ENDPOINTS_KEY).map(|bytes| files::decode::<EndpointChanges>(&bytes));
        let changes = changes.transpose()?.unwrap_or_default();
        let mut backends = Vec::new();
        for upstream in &config.upstreams {
            let Some((namespace, name)) = upstream.service() else { continue };
            let current = current_endpoints(&self.0, &upstream.name).unwrap_or_default();
            if current != *changes.upstreams.get(&upstream.name).unwrap_or(&upstream.endpoints) {
                return Ok(None);
            }
            backends.extend(current.iter().filter_map(|address| match address {
                Address::Socket(socket) => Some((format!("{namespace}/{name}"), socket.ip())),
                Address::External(_) => None,
            }));
        }
        Ok(Some(backends))
    }
}
