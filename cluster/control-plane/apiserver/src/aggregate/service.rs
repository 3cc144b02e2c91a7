//! A parsed APIService.

use api::accessors::Conditions;
use api::formats::byte_string;
use api::json::{Value, json};

/// The only condition type of APIServices.
pub(super) const AVAILABLE: &str = "Available";

/// Reference to the backend's Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServiceRef {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

/// Connection parameters of a backend. Connections are kept as long as these do not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub service: ServiceRef,
    /// PEM; empty: publicly trusted CAs.
    pub ca_bundle: Vec<u8>,
    pub insecure: bool,
}

/// An APIService.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiService {
    pub name: String,
    pub group: String,
    pub version: String,
    pub group_priority: i64,
    pub version_priority: i64,
    /// None: this server serves the group-version itself.
    pub remote: Option<Address>,
    pub available: bool,
}

impl ApiService {
    pub(crate) fn from_object(object: &Value) -> Self {
        let spec = &object["spec"];
        let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
        let number = |field: &str| spec[field].as_i64().unwrap_or_default();
        let service = &spec["service"];
        let of_service = |field: &str| service[field].as_str().unwrap_or_default().to_owned();
        let remote = service.is_object().then(|| Address {
            service: ServiceRef {
                namespace: of_service("namespace"),
                name: of_service("name"),
                port: service["port"].as_u64().and_then(|p| u16::try_from(p).ok()).unwrap_or(443),
            },
            ca_bundle: byte_string::decode(&text("caBundle")).unwrap_or_default(),
            insecure: spec["insecureSkipTLSVerify"] == true,
        });
        Self {
            name: object["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
            group: text("group"),
            version: text("version"),
            group_priority: number("groupPriorityMinimum"),
            version_priority: number("versionPriority"),
            remote,
            available: available(object).is_some_and(|c| c["status"] == "True"),
        }
    }
}

/// Returns the condition `Available`.
pub(super) fn available(object: &Value) -> Option<&Value> {
    object.condition(AVAILABLE)
}

/// Sets the condition `Available`. `lastTransitionTime` changes only with the status.
pub(super) fn set_available(object: &mut Value, status: &str, reason: &str, message: &str, now: &str) {
    if !object["status"]["conditions"].is_array() {
        object["status"]["conditions"] = json!([]);
    }
    let Some(list) = object["status"]["conditions"].as_array_mut() else { return };
    match list.iter_mut().find(|c| c["type"] == AVAILABLE) {
        Some(held) => {
            if held["status"] != status {
                held["status"] = status.into();
                held["lastTransitionTime"] = now.into();
            }
            held["reason"] = reason.into();
            held["message"] = message.into();
        }
        None => list.push(json!({
            "type": AVAILABLE, "status": status, "lastTransitionTime": now, "reason": reason,
            "message": message,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_service_is_parsed_and_its_condition_updated() {
        let mut object = json!({
            "metadata": {"name": "v1.example.com"},
            "spec": {
                "group": "example.com", "version": "v1", "groupPriorityMinimum": 2000, "versionPriority": 15,
                "service": {"namespace": "a", "name": "b", "port": 7443}, "caBundle": "eA==",
            },
        });
        let parsed = ApiService::from_object(&object);
        let remote = parsed.remote.as_ref().unwrap();
        assert_eq!((remote.service.port, remote.ca_bundle.as_slice()), (7443, &b"x"[..]));
        assert!(!parsed.available);
        set_available(&mut object, "True", "Passed", "all checks passed", "t1");
        assert!(ApiService::from_object(&object).available);
        set_available(&mut object, "True", "Passed", "again", "t2");
        assert_eq!(available(&object).unwrap()["lastTransitionTime"], "t1");
        set_available(&mut object, "False", "ServiceNotFound", "", "t3");
        assert_eq!(available(&object).unwrap()["lastTransitionTime"], "t3");
        assert_eq!(object["status"]["conditions"].as_array().unwrap().len(), 1);
    }
}
