//! The impersonated user in the `Impersonate-*` headers.

use std::fmt;

use api::Status;
use http::{HeaderMap, HeaderName};
use percent_encoding::percent_decode_str;

use api::user::{AUTHENTICATED, UNAUTHENTICATED, User};
use registry::authorization::Target;

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
const ANONYMOUS: &str = "system:anonymous";
pub(super) const AUTHENTICATION: &str = "authentication.k8s.io";

/// Removes the impersonation headers.
pub(super) fn strip(headers: &mut HeaderMap) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_for_impersonation(name)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

fn is_for_impersonation(name: &HeaderName) -> bool {
    name.as_str().starts_with("impersonate-")
}

/// One impersonated attribute of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ImpersonatedAttribute {
    User(String),
    ServiceAccount { namespace: String, name: String },
    Group(String),
    Extra { key: String, value: String },
    Uid(String),
}

impl ImpersonatedAttribute {
    pub(super) fn target(&self) -> Target<'_> {
        let (version, subresource, target) = match self {
            Self::User(name) => ("", "", Target::resource("", "users", "", name)),
            Self::ServiceAccount { namespace, name } => {
                ("", "", Target::resource("", "serviceaccounts", namespace, name))
            }
            Self::Group(name) => ("", "", Target::resource("", "groups", "", name)),
            Self::Extra { key, value } => {
                ("v1", key.as_str(), Target::resource(AUTHENTICATION, "userextras", "", value))
            }
            Self::Uid(uid) => ("v1", "", Target::resource(AUTHENTICATION, "uids", "", uid)),
        };
        target.with(version, subresource)
    }
}

/// Formatted like Kubernetes' object references: kind, namespace, name, uid, version, resource version, field.
impl fmt::Display for ImpersonatedAttribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "{{User  {name}    }}"),
            Self::ServiceAccount { namespace, name } => {
                write!(f, "{{ServiceAccount {namespace} {name}    }}")
            }
            Self::Group(name) => write!(f, "{{Group  {name}    }}"),
            Self::Extra { key, value } => write!(f, "{{UserExtra  {value}  {AUTHENTICATION}/v1  {key}}}"),
            Self::Uid(uid) => write!(f, "{{UID  {uid}  {AUTHENTICATION}/v1  }}"),
        }
    }
}

/// Returns the impersonated attributes; none if the request has no impersonation headers.
pub(super) fn impersonated_attributes(headers: &HeaderMap) -> Result<Vec<ImpersonatedAttribute>, Status> {
    if !headers.keys().any(is_for_impersonation) {
        return Ok(Vec::new());
    }
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let first = |name: &str| headers.get(name).map(text).filter(|v| !v.is_empty());
    let mut requested = Vec::new();
    let name = first(USER);
    if let Some(name) = &name {
        requested.push(match User::new(name, &[]).service_account() {
            Some((namespace, name)) => ImpersonatedAttribute::ServiceAccount {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            },
            None => ImpersonatedAttribute::User(name.clone()),
        });
    }
    requested.extend(headers.get_all(GROUP).iter().map(|value| ImpersonatedAttribute::Group(text(value))));
    for (header, value) in headers {
        let Some(key) = header.as_str().strip_prefix(EXTRA) else { continue };
        // A key with invalid percent-encoding is used literally.
        let key = percent_decode_str(key).decode_utf8().map_or_else(|_| key.to_owned(), Into::into);
        requested.push(ImpersonatedAttribute::Extra { key, value: text(value) });
    }
    requested.extend(first(UID).map(ImpersonatedAttribute::Uid));
    if name.is_none() && !requested.is_empty() {
        let list: Vec<String> = requested.iter().map(ImpersonatedAttribute::to_string).collect();
        return Err(Status::bad_request(format!(
            "requested [{}] without impersonating a user",
            list.join(" ")
        )));
    }
    Ok(requested)
}

/// Builds the impersonated user. Explicit groups replace the default groups of a service account. Adds the group
/// `system:authenticated`, or `system:unauthenticated` for the anonymous user, unless the request sets that group or
/// `system:unauthenticated`.
pub(super) fn build_user(requested: &[ImpersonatedAttribute]) -> User {
    let mut user = User::default();
    let use_default_groups = !requested.iter().any(|one| matches!(one, ImpersonatedAttribute::Group(_)));
    for one in requested {
        match one {
            ImpersonatedAttribute::User(name) => user.name = name.clone(),
            ImpersonatedAttribute::ServiceAccount { namespace, name } => {
                user.name = format!("system:serviceaccount:{namespace}:{name}");
                if use_default_groups {
                    let all = format!("system:serviceaccounts:{namespace}");
                    user.groups.extend(["system:serviceaccounts".to_owned(), all]);
                }
            }
            ImpersonatedAttribute::Group(name) => user.groups.push(name.clone()),
            ImpersonatedAttribute::Extra { key, value } => {
                user.extra.entry(key.clone()).or_default().push(value.clone())
            }
            ImpersonatedAttribute::Uid(uid) => user.uid = uid.clone(),
        }
    }
    let (missing, instead) = match user.name == ANONYMOUS {
        true => (UNAUTHENTICATED, UNAUTHENTICATED),
        false => (AUTHENTICATED, UNAUTHENTICATED),
    };
    if !user.is_in(missing) && !user.is_in(instead) {
        user.groups.push(missing.to_owned());
    }
    user
}

#[cfg(test)]
mod tests {
    use api::json::{Value, json};

    use super::*;

    fn headers(list: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in list {
            headers.append(http::HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn impersonated_user_is_built_from_headers() {
        let table: [(&[(&str, &str)], Value); 8] = [
            (&[(USER, "bob")], json!({"username": "bob", "groups": ["system:authenticated"]})),
            (
                &[(USER, "bob"), (GROUP, "a"), (GROUP, "b"), (UID, "7")],
                json!({"username": "bob", "uid": "7", "groups": ["a", "b", "system:authenticated"]}),
            ),
            (
                &[(USER, "bob"), (GROUP, "system:unauthenticated")],
                json!({"username": "bob", "groups": ["system:unauthenticated"]}),
            ),
            (
                &[(USER, "system:serviceaccount:shop:cart")],
                json!({"username": "system:serviceaccount:shop:cart", "groups": [
                    "system:serviceaccounts", "system:serviceaccounts:shop", "system:authenticated",
                ]}),
            ),
            (
                &[(USER, "system:serviceaccount:shop:cart"), (GROUP, "a")],
                json!({"username": "system:serviceaccount:shop:cart", "groups": ["a", "system:authenticated"]}),
            ),
            (&[(USER, ANONYMOUS)], json!({"username": ANONYMOUS, "groups": ["system:unauthenticated"]})),
            (
                &[(USER, ANONYMOUS), (GROUP, "a")],
                json!({"username": ANONYMOUS, "groups": ["a", "system:unauthenticated"]}),
            ),
            (
                &[
                    (USER, "bob"),
                    ("Impersonate-Extra-Acme.com%2FTeam", "x"),
                    ("impersonate-extra-bad%ff", "y"),
                ],
                json!({"username": "bob", "groups": ["system:authenticated"],
                    "extra": {"acme.com/team": ["x"], "bad%ff": ["y"]}}),
            ),
        ];
        for (list, expected) in table {
            let user = build_user(&impersonated_attributes(&headers(list)).unwrap());
            assert_eq!(api::json::to_value(&user).unwrap(), expected, "{list:?}");
        }
        assert_eq!(impersonated_attributes(&headers(&[("accept", "x")])).unwrap(), []);
    }

    #[test]
    fn impersonation_headers_without_user_are_rejected() {
        let table = [
            ((GROUP, "devs"), "requested [{Group  devs    }] without impersonating a user"),
            ((UID, "7"), "requested [{UID  7  authentication.k8s.io/v1  }] without impersonating a user"),
            (
                ("impersonate-extra-k", "v"),
                "requested [{UserExtra  v  authentication.k8s.io/v1  k}] without impersonating a user",
            ),
        ];
        for (header, expected) in table {
            let refused = impersonated_attributes(&headers(&[header])).unwrap_err();
            assert_eq!((refused.code, refused.message.as_str()), (400, expected));
        }
    }
}
