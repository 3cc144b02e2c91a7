//! ConfigMaps in which the servers report their keys and certificates.

use std::collections::BTreeMap;

use pki::Pki;
use pki::rotation::{REPORT_PREFIX, Report, parse_report};
use registry::storage::{Store, View};
use registry::write::Stored;

/// Key prefix of the ConfigMaps.
pub(crate) const CONFIG_MAPS: &str = "/core/configmaps/kube-system/";

/// Returns whether all servers have reported the same keys as this one: then no server issues or presents
/// certificates of other CAs.
pub(crate) fn all_servers_have_same_keys(pki: &Pki, store: &Store, view: &View) -> bool {
    let own = pki.fingerprints();
    let reports = reports(view);
    let mut members = store.status().members.into_iter();
    members.all(|member| reports.get(&member.id).is_some_and(|report| report.fingerprints == own))
}

/// Returns the reports by member ID.
pub(crate) fn reports(view: &View) -> BTreeMap<u64, Report> {
    let prefix = format!("{CONFIG_MAPS}{REPORT_PREFIX}");
    let read = |object| {
        let value = Stored::parse(object).ok()?.value;
        parse_report(value["metadata"]["name"].as_str()?, value["data"]["report"].as_str()?)
    };
    view.range(&prefix, None).filter_map(read).collect()
}
