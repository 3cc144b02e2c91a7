//! Identity of a request's user.

use std::collections::BTreeMap;

use crate::formats::names;
use serde::{Deserialize, Serialize};

/// Group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// Group of requests without credentials.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// Group with unrestricted access.
pub const MASTERS: &str = "system:masters";
/// User whose permissions all built-in controllers have.
pub const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
/// Request header in which [`CONTROLLER_MANAGER`] names the service account of one controller in `kube-system`.
pub const CONTROLLER_HEADER: &str = "trireme-controller";

/// An authenticated user (authentication.k8s.io UserInfo).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    #[serde(rename = "username")]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
    /// Service account of the built-in controller that sends the request. Authorization does not use it.
    #[serde(skip)]
    pub controller: Option<Box<User>>,
}

impl User {
    /// Returns a user with a name and groups, as in a client certificate.
    pub fn new(name: &str, groups: &[&str]) -> Self {
        let groups = groups.iter().map(|g| (*g).to_owned()).collect();
        Self { name: name.to_owned(), groups, ..Self::default() }
    }

    /// Returns the user of a service account, with its groups.
    pub fn of_service_account(namespace: &str, name: &str) -> Self {
        let of_namespace = format!("system:serviceaccounts:{namespace}");
        Self::new(
            &format!("system:serviceaccount:{namespace}:{name}"),
            &["system:serviceaccounts", &of_namespace],
        )
    }

    /// Returns the user that admission policies, webhooks and the audit log see.
    pub fn presented(&self) -> &User {
        self.controller.as_deref().unwrap_or(self)
    }

    /// User as which an API server itself writes.
    pub fn server() -> Self {
        Self::new("system:apiserver", &[MASTERS])
    }

    /// User of requests without credentials.
    pub fn anonymous() -> Self {
        Self::new("system:anonymous", &[UNAUTHENTICATED])
    }

    /// Adds the group of all authenticated users.
    pub fn authenticated(mut self) -> Self {
        if self.name != "system:anonymous" && !self.is_in(AUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// Returns the node's name if the user is a node.
    pub fn node(&self) -> Option<&str> {
        self.name.strip_prefix("system:node:").filter(|_| self.is_in("system:nodes"))
    }

    /// Returns namespace and name if the user is a service account.
    pub fn service_account(&self) -> Option<(&str, &str)> {
        let (namespace, name) = self.name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
        let valid = names::label(namespace).is_empty() && names::subdomain(name).is_empty();
        valid.then_some((namespace, name))
    }
}
