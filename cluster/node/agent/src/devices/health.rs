//! Health of a container's devices for its status: `allocatedResourcesStatus`. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ResourceHealth, ResourceStatus};

use super::checkpoint::{Allocation, State};
use super::dra_health::Reports;
use super::messages::{DeviceIdentifier, PreparedDevice};
use super::plugins::Resources;

/// Devices of all pods, and their latest health.
pub struct HealthSnapshot<'a> {
    pub held: &'a State,
    pub plugins: &'a Resources,
    pub reports: &'a Reports,
}

impl HealthSnapshot<'_> {
    /// Returns the health of the devices that a container holds, by resource and by claim.
    pub fn of_container(&self, uid: &str, container: &Container) -> Vec<ResourceStatus> {
        let allocations = self.held.allocations_of(uid, &container.name);
        let mut all: Vec<_> =
            allocations.map(|held| (held.resource.clone(), self.of_allocation(held))).collect();
        all.extend(self.of_extended_resources(uid, container));
        for reference in container.resources.iter().flat_map(|resources| resources.claims.iter().flatten()) {
            let name = match reference.request.as_deref().unwrap_or_default() {
                "" => format!("claim:{}", reference.name),
                request => format!("claim:{}/{request}", reference.name),
            };
            let devices = self.held.claims_of(uid).flat_map(|held| held.referenced_by(reference));
            all.push((name, devices.map(|(driver, device)| self.of_dra_device(driver, device)).collect()));
        }
        all.retain(|(_, devices)| !devices.is_empty());
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all.into_iter()
            .map(|(name, devices)| ResourceStatus { name, resources: Some(unique(devices)) })
            .collect()
    }

    /// Returns the devices of each extended resource that a claim provides.
    fn of_extended_resources(
        &self,
        uid: &str,
        container: &Container,
    ) -> BTreeMap<String, Vec<ResourceHealth>> {
        let mut all: BTreeMap<String, Vec<ResourceHealth>> = BTreeMap::new();
        for held in self.held.claims_of(uid) {
            for (driver, device) in held.devices_of(container) {
                for resource in held.resources_of(container, device) {
                    all.entry(resource.clone()).or_default().push(self.of_dra_device(driver, device));
                }
            }
        }
        all
    }

    fn of_allocation(&self, held: &Allocation) -> Vec<ResourceHealth> {
        let connected = self.plugins.get(&held.resource).filter(|resource| resource.plugin.is_some());
        let of_device = |id: &String| {
            let health = match connected
                .and_then(|resource| resource.devices.iter().find(|device| device.id == *id))
            {
                Some(device) if device.health == "Healthy" => "Healthy",
                Some(_) => "Unhealthy",
                None => "Unknown",
            };
            ResourceHealth { resource_id: id.clone(), health: Some(health.to_owned()), message: None }
        };
        held.ids.iter().map(of_device).collect()
    }

    fn of_dra_device(&self, driver: &str, device: &PreparedDevice) -> ResourceHealth {
        let pool_name = device.pool_name.clone();
        let device_name = device.device_name.clone();
        let path = format!("{driver}/{pool_name}/{device_name}");
        let report = self.reports.get(&(driver.to_owned(), DeviceIdentifier { pool_name, device_name }));
        ResourceHealth {
            resource_id: device.cdi_device_ids.first().cloned().unwrap_or(path),
            health: Some(report.map_or("Unknown", |report| report.health).to_owned()),
            message: report.and_then(|report| report.message.clone()),
        }
    }
}

/// Sorts devices by ID, which the API requires to be unique. Of those that share a CDI device, the least healthy remains.
fn unique(mut devices: Vec<ResourceHealth>) -> Vec<ResourceHealth> {
    devices.sort_by_cached_key(|device| {
        let rank = ["Unhealthy", "Unknown", "Healthy"]
            .iter()
            .position(|name| device.health.as_deref() == Some(name));
        (device.resource_id.clone(), rank)
    });
    devices.dedup_by(|a, b| a.resource_id == b.resource_id);
    devices
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_report_the_devices_of_their_requests() {
        let device = |request: &str, name: &str, cdi: &[&str]| json!({"request_names": [request], "pool_name": "p", "device_name": name, "cdi_device_ids": cdi});
        let devices =
            [device("a", "0", &["x/y=0", "x/y=all"]), device("a", "1", &["x/y=0"]), device("b", "2", &[])];
        let claim = json!({"pod_uid": "u", "entry": "own", "claim": {}, "devices": {"d": devices}});
        let held =
            serde_json::from_value(json!({"resources": [], "allocations": [], "claims": [claim]})).unwrap();
        let snapshot = HealthSnapshot { held: &held, plugins: &Resources::new(), reports: &Reports::new() };
        for (uid, reference, expected) in [
            ("u", json!({"name": "own"}), "claim:own d/p/2 x/y=0"),
            ("u", json!({"name": "own", "request": "b"}), "claim:own/b d/p/2"),
            ("u", json!({"name": "other"}), ""),
            ("v", json!({"name": "own"}), ""),
        ] {
            let container =
                serde_json::from_value(json!({"name": "c", "resources": {"claims": [reference]}})).unwrap();
            let words = snapshot.of_container(uid, &container).into_iter().flat_map(|status| {
                [status.name]
                    .into_iter()
                    .chain(status.resources.into_iter().flatten().map(|device| device.resource_id))
            });
            assert_eq!(words.collect::<Vec<_>>().join(" "), expected);
        }
    }
}
