//! Constrained impersonation: permissions that are limited to some requests and to one sort of users. A mode requires two
//! permissions: `impersonate-on:MODE:VERB` for the request itself, and `impersonate:MODE` for each attribute of the user.

use std::collections::BTreeMap;

use api::formats::names;
use api::user::MASTERS;
use api::well_known::NODE_NAME_EXTRA;
use api::{Status, User};
use registry::authorization::{Attributes, Authorizer, Decision, Target};

use super::impersonated::{AUTHENTICATION, ImpersonatedAttribute, build_user};

const NODE_PREFIX: &str = "system:node:";
const NODES: &str = "system:nodes";
/// Replaces the extra attributes of a service account in checks of the mode for its own node.
const ASSOCIATED_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";

/// Sort of users that may be impersonated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The node of a service account's pod.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Other users, with groups, UID and extra attributes.
    UserInfo,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
        }
    }
}

/// An impersonated user, and the verb that permitted it.
pub(super) struct Constrained {
    pub user: User,
    pub constraint: String,
}

/// Returns the impersonated user if a mode permits it for this request.
///
/// # Errors
/// The refusal of the first mode that applies to the user; `None` if none does.
pub(super) async fn impersonate(
    authorizer: &dyn Authorizer,
    user: &User,
    request: &Attributes<'_>,
    wanted: &[ImpersonatedAttribute],
) -> Result<Constrained, Option<Status>> {
    let mut refusal = None;
    for mode in modes(wanted, user) {
        match check(authorizer, user, request, wanted, mode).await {
            Ok(()) => {
                let mut user = build_user(wanted);
                if matches!(mode, Mode::AssociatedNode | Mode::ArbitraryNode) {
                    user.groups.insert(0, NODES.to_owned());
                }
                return Ok(Constrained { user, constraint: format!("impersonate:{}", mode.name()) });
            }
            Err(status) => _ = refusal.get_or_insert(status),
        }
    }
    Err(refusal)
}

/// Returns the modes that apply, in the order in which they are tried.
fn modes(wanted: &[ImpersonatedAttribute], user: &User) -> Vec<Mode> {
    let bound = |node: &str| {
        let extra = user.extra.get(NODE_NAME_EXTRA).map(Vec::as_slice).unwrap_or_default();
        user.service_account().is_some() && matches!(extra, [only] if only == node)
    };
    match wanted {
        [ImpersonatedAttribute::User(name)] if node_name(name).is_some_and(bound) => {
            vec![Mode::AssociatedNode, Mode::ArbitraryNode]
        }
        [ImpersonatedAttribute::User(name)] if node_name(name).is_some() => vec![Mode::ArbitraryNode],
        [ImpersonatedAttribute::ServiceAccount { .. }] => vec![Mode::ServiceAccount],
        [ImpersonatedAttribute::User(name), ..] if node_name(name).is_none() => vec![Mode::UserInfo],
        _ => Vec::new(),
    }
}

fn node_name(user: &str) -> Option<&str> {
    user.strip_prefix(NODE_PREFIX).filter(|name| names::subdomain(name).is_empty())
}

async fn check(
    authorizer: &dyn Authorizer,
    user: &User,
    request: &Attributes<'_>,
    wanted: &[ImpersonatedAttribute],
    mode: Mode,
) -> Result<(), Status> {
    let user = &authorized_user(user, mode);
    let verb = format!("impersonate-on:{}:{}", mode.name(), request.verb);
    require(authorizer, user, &Attributes { verb: &verb, target: request.target.clone() }).await?;
    let verb = format!("impersonate:{}", mode.name());
    for one in wanted {
        let attributes = Attributes { verb: &verb, target: target(one, mode) };
        if let Some(reason) = refusal(one) {
            return Decision::no_opinion(reason).required(user, &attributes);
        }
        require(authorizer, user, &attributes).await?;
    }
    Ok(())
}

async fn require(
    authorizer: &dyn Authorizer,
    user: &User,
    attributes: &Attributes<'_>,
) -> Result<(), Status> {
    let decision = authorizer.authorize(user, attributes).await?;
    // An authorizer's error denies the impersonation like a refusal.
    Decision { error: String::new(), ..decision }.required(user, attributes)
}

/// Returns the user whose permissions are checked. A service account has the same permissions for its own node on all
/// nodes, so the attributes that differ between them are replaced by their names.
fn authorized_user(user: &User, mode: Mode) -> User {
    let mut user = user.clone();
    if mode == Mode::AssociatedNode {
        let keys = user.extra.keys().cloned().collect();
        user.extra = BTreeMap::from([(ASSOCIATED_KEYS.to_owned(), keys)]);
    }
    user
}

fn target(wanted: &ImpersonatedAttribute, mode: Mode) -> Target<'_> {
    let resource = |resource, namespace, name| {
        Target::resource(AUTHENTICATION, resource, namespace, name).with("v1", "")
    };
    match (wanted, mode) {
        (ImpersonatedAttribute::User(_), Mode::AssociatedNode) => resource("nodes", "", "*"),
        (ImpersonatedAttribute::User(name), Mode::ArbitraryNode) => {
            resource("nodes", "", node_name(name).unwrap_or_default())
        }
        (ImpersonatedAttribute::User(name), _) => resource("users", "", name),
        (ImpersonatedAttribute::ServiceAccount { namespace, name }, _) => {
            resource("serviceaccounts", namespace, name)
        }
        (ImpersonatedAttribute::Group(name), _) => resource("groups", "", name),
        (other, _) => other.target(),
    }
}

/// Returns the reason if constrained impersonation of the attribute is never allowed.
fn refusal(wanted: &ImpersonatedAttribute) -> Option<String> {
    match wanted {
        ImpersonatedAttribute::Group(name) if name.is_empty() => {
            Some("impersonating the empty string group is not allowed".to_owned())
        }
        ImpersonatedAttribute::Group(name) if name == MASTERS => {
            Some("impersonating the system:masters group is not allowed".to_owned())
        }
        ImpersonatedAttribute::Extra { value, .. } if value.is_empty() => {
            Some("impersonating the empty string value in extra is not allowed".to_owned())
        }
        ImpersonatedAttribute::Extra { key, .. } if !is_domain_prefixed(key) => {
            Some(format!("impersonating an invalid key in extra is not allowed: {key:?}"))
        }
        _ => None,
    }
}

/// Returns whether a key has the form `example.com/path`.
fn is_domain_prefixed(key: &str) -> bool {
    key.split_once('/').is_some_and(|(domain, path)| names::subdomain(domain).is_empty() && !path.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_depend_on_the_impersonated_user() {
        let mut agent = User::new("system:serviceaccount:kube-system:agent", &[]);
        agent.extra.insert(NODE_NAME_EXTRA.to_owned(), vec!["n1".to_owned()]);
        let named = |name: &str| vec![ImpersonatedAttribute::User(name.to_owned())];
        let group = || ImpersonatedAttribute::Group("a".to_owned());
        let account = ImpersonatedAttribute::ServiceAccount { namespace: "a".into(), name: "b".into() };
        let table = [
            (named("ada"), vec![Mode::UserInfo]),
            ([named("ada"), vec![group()]].concat(), vec![Mode::UserInfo]),
            (named("system:node:n1"), vec![Mode::AssociatedNode, Mode::ArbitraryNode]),
            (named("system:node:n2"), vec![Mode::ArbitraryNode]),
            ([named("system:node:n2"), vec![group()]].concat(), vec![]),
            (vec![account.clone()], vec![Mode::ServiceAccount]),
            (vec![account, group()], vec![]),
        ];
        for (wanted, expected) in table {
            assert_eq!(modes(&wanted, &agent), expected, "{wanted:?}");
        }
    }
}
