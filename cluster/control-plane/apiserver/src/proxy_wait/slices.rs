//! State of a deleted pod in the EndpointSlices of one Service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::Status;
use api::json::{Value, flag, int, items, text, texts};
use api::well_known::{SERVICE_NAME_LABEL, SLICE_CONTROLLER, SLICE_MANAGER_LABEL};
use futures::StreamExt;
use registry::storage::{Object, Revision, Store, View, WatchItem, WatchRequest};

pub(super) const SLICES: &str = "/discovery.k8s.io/endpointslices/";
/// The name of such a slice begins with this many bytes of its Service's name.
const NAME_PREFIX_BYTES: usize = 58;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Listing {
    /// The slices do not show the deletion yet.
    Pending,
    /// The pod is no endpoint, or proxies continue to use it.
    Unaffected,
    Withdrawn(Withdrawal),
}

/// Proxies that have applied `revision` send to other pods.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Withdrawal {
    pub revision: Revision,
    pub addresses: BTreeSet<IpAddr>,
    /// TCP ports of the pod.
    pub ports: BTreeSet<u16>,
}

/// A pod as an endpoint of one Service.
pub(super) struct Backend<'a> {
    pub namespace: &'a str,
    pub service: &'a str,
    pub pod_uid: &'a str,
}

impl Backend<'_> {
    /// Waits until the slices show the deletion. Returns `None` if the pod is not withdrawn.
    pub(super) async fn withdrawal(&self, store: &Store) -> Result<Option<Withdrawal>, Status> {
        loop {
            let view = store.local_view().await?;
            match self.listing(&view)? {
                Listing::Pending => {}
                Listing::Unaffected => return Ok(None),
                Listing::Withdrawn(withdrawal) => return Ok(Some(withdrawal)),
            }
            let request = WatchRequest { prefix: self.key_prefix(), from: view.revision(), field: None };
            drop(view);
            let Ok(mut events) = store.follow(request) else { continue };
            loop {
                match events.next().await {
                    Some(Ok(WatchItem::Event(_))) => break,
                    Some(Ok(WatchItem::Progress(_))) => {}
                    Some(Err(_)) | None => {
                        return Err(Status::service_unavailable("the watch of the EndpointSlices has ended"));
                    }
                }
            }
        }
    }

    /// Reads only the slices of this Service, and parses only those with the pod.
    pub(super) fn listing(&self, view: &View) -> Result<Listing, Status> {
        let prefix = self.key_prefix();
        let mut with_pod = Vec::new();
        let mut has_ready = false;
        for slice in view.range(&prefix, None).filter(|slice| self.owns(slice)) {
            has_ready = has_ready || slice.contains_text(r#""ready":true"#)?;
            if slice.contains_text(self.pod_uid)? {
                with_pod.push((slice.revision, slice.parse_value()?));
            }
        }
        Ok(decide(self.pod_uid, &with_pod, has_ready))
    }

    fn key_prefix(&self) -> String {
        let name = format!("{}-", self.service);
        format!("{SLICES}{}/{}", self.namespace, name.get(..NAME_PREFIX_BYTES).unwrap_or(&name))
    }

    fn owns(&self, slice: &Object) -> bool {
        slice.selectable().is_ok_and(|labels| {
            (labels.label(SERVICE_NAME_LABEL), labels.label(SLICE_MANAGER_LABEL))
                == (Some(self.service), Some(SLICE_CONTROLLER))
        })
    }
}

/// `has_ready`: the Service has a ready endpoint. Without one, proxies use those that terminate.
fn decide(pod_uid: &str, slices: &[(Revision, Value)], has_ready: bool) -> Listing {
    let mut withdrawal = Withdrawal::default();
    let mut is_published = false;
    for (revision, slice) in slices {
        for endpoint in items(slice, "endpoints").iter().filter(|e| text(e, "targetRef.uid") == pod_uid) {
            if !flag(endpoint, "conditions.terminating") {
                return Listing::Pending;
            }
            is_published |= flag(endpoint, "conditions.ready");
            withdrawal.revision = withdrawal.revision.max(*revision);
            withdrawal
                .addresses
                .extend(texts(endpoint, "addresses").filter_map(|ip| ip.parse::<IpAddr>().ok()));
            let tcp = items(slice, "ports").iter().filter(|port| text(port, "protocol") == "TCP");
            withdrawal.ports.extend(tcp.filter_map(|port| u16::try_from(int(port, "port")?).ok()));
        }
    }
    match has_ready && !is_published && !withdrawal.addresses.is_empty() {
        true => Listing::Withdrawn(withdrawal),
        false => Listing::Unaffected,
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn a_pod_is_withdrawn_when_it_terminates_everywhere_and_another_is_ready() {
        let slice = |revision: Revision, uid: &str, address: &str, ready: bool, terminating: bool| {
            let endpoint = json!({"addresses": [address], "targetRef": {"uid": uid},
                "conditions": {"ready": ready, "terminating": terminating}});
            let ports = json!([{"port": 8080, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]);
            (revision, json!({"endpoints": [endpoint], "ports": ports}))
        };
        let terminating = || slice(7, "u", "10.0.0.1", false, true);
        let withdrawn = |revision, addresses: &[&str]| {
            let addresses = addresses.iter().map(|ip| ip.parse().unwrap()).collect();
            Listing::Withdrawn(Withdrawal { revision, addresses, ports: [8080].into() })
        };
        let table = [
            ("no endpoint", vec![slice(7, "other", "10.0.0.2", true, false)], true, Listing::Unaffected),
            ("still ready", vec![slice(7, "u", "10.0.0.1", true, false)], true, Listing::Pending),
            ("about to be ready", vec![slice(7, "u", "10.0.0.1", false, false)], true, Listing::Pending),
            ("terminating", vec![terminating()], true, withdrawn(7, &["10.0.0.1"])),
            ("last endpoint", vec![terminating()], false, Listing::Unaffected),
            ("published", vec![slice(7, "u", "10.0.0.1", true, true)], true, Listing::Unaffected),
            (
                "one family",
                vec![terminating(), slice(5, "u", "fd00::1", true, false)],
                true,
                Listing::Pending,
            ),
            (
                "both families",
                vec![terminating(), slice(8, "u", "fd00::1", false, true)],
                true,
                withdrawn(8, &["10.0.0.1", "fd00::1"]),
            ),
        ];
        for (case, slices, has_ready, expected) in table {
            assert_eq!(decide("u", &slices, has_ready), expected, "{case}");
        }
    }
}
