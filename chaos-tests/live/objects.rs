//! Translates the workload's calls into Kubernetes API requests, and responses into outcomes. Pure.
//!
//! The objects are PodTemplates: no controller changes them, and a delete response contains the revision of the
//! deletion. The token is an annotation, the group of keys a label.

use serde_json::{Value, json};

use super::connection::{ApiRequest, ApiResult};
use crate::history::{Call, Op, Outcome, Precondition, Seen, Token};

/// Namespace of the workload.
pub const NAMESPACE: &str = "chaos";
/// Path of the collection that the workload uses.
pub const COLLECTION: &str = "/api/v1/namespaces/chaos/podtemplates";
/// Keys of a group. One list reads them all at one revision.
pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// Name of an object.
#[must_use]
pub fn key(group: u64, name: &str) -> String {
    format!("g{group:06}-{name}")
}

/// Value of the label `group` of an object with this name.
#[must_use]
pub fn group_of(key: &str) -> &str {
    key.split('-').next().unwrap_or(key)
}

fn object(key: &str, token: Token) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PodTemplate",
        "metadata": {
            "name": key, "labels": {"group": group_of(key)}, "annotations": {"token": token.to_string()},
        },
        "template": {"spec": {"containers": [{"name": "main", "image": "none.invalid/none"}]}},
    })
}

/// Returns the request for a call. A read of one key is a GET, a read of several keys a LIST of their group.
#[must_use]
pub fn request(call: &Call) -> ApiRequest {
    match call {
        Call::Read { keys } if keys.len() == 1 => ApiRequest::get(format!("{COLLECTION}/{}", keys[0])),
        Call::Read { keys } => ApiRequest::get(format!(
            "{COLLECTION}?labelSelector=group%3D{}",
            group_of(keys.first().map_or("", |k| k))
        )),
        Call::Txn { preconditions, ops } => write(preconditions.first(), &ops[0]),
    }
}

fn write(precondition: Option<&Precondition>, op: &Op) -> ApiRequest {
    let path = format!("{COLLECTION}/{}", op.key());
    let json = "application/json";
    match (op, precondition) {
        (Op::Put { key, token, .. }, Some(Precondition::Absent { .. })) => {
            let body = Some(object(key, *token));
            ApiRequest { method: "POST", path: COLLECTION.to_owned(), content_type: json, body }
        }
        (Op::Put { key, token, .. }, Some(Precondition::At { revision, .. })) => {
            let mut body = object(key, *token);
            body["metadata"]["resourceVersion"] = revision.to_string().into();
            ApiRequest { method: "PUT", path, content_type: json, body: Some(body) }
        }
        // Server-side apply creates or updates: a put without a precondition.
        (Op::Put { key, token, .. }, _) => ApiRequest {
            method: "PATCH",
            path: format!("{path}?fieldManager=chaos-apply&force=true"),
            content_type: "application/apply-patch+yaml",
            body: Some(object(key, *token)),
        },
        (Op::Delete { .. }, precondition) => {
            let mut body = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
            if let Some(Precondition::At { revision, .. }) = precondition {
                body["preconditions"] = json!({"resourceVersion": revision.to_string()});
            }
            ApiRequest { method: "DELETE", path, content_type: json, body: Some(body) }
        }
    }
}

/// Returns the outcome of a call.
#[must_use]
pub fn outcome(call: &Call, result: ApiResult) -> Outcome {
    match call {
        Call::Read { keys } => read_outcome(keys, result),
        Call::Txn { preconditions, ops } => write_outcome(preconditions.first(), &ops[0], result),
    }
}

fn read_outcome(keys: &[String], result: ApiResult) -> Outcome {
    match result {
        ApiResult::Response(200, body) if keys.len() == 1 => {
            Outcome::Read { revision: 0, seen: vec![Seen { key: keys[0].clone(), found: found(&body) }] }
        }
        ApiResult::Response(404, _) if keys.len() == 1 => {
            Outcome::Read { revision: 0, seen: vec![Seen { key: keys[0].clone(), found: None }] }
        }
        ApiResult::Response(200, body) => {
            let objects = listed(&body);
            let found = |key: &String| objects.iter().find(|o| o.key == *key).and_then(|o| o.found);
            let seen = keys.iter().map(|key| Seen { key: key.clone(), found: found(key) }).collect();
            match revision_of(&body) {
                Some(revision) => Outcome::Read { revision, seen },
                None => Outcome::Failed { reason: "list without resourceVersion".to_owned() },
            }
        }
        other => Outcome::Failed { reason: reason(other) },
    }
}

fn write_outcome(precondition: Option<&Precondition>, op: &Op, result: ApiResult) -> Outcome {
    let key = op.key().to_owned();
    let creates = matches!(precondition, Some(Precondition::Absent { .. }));
    // A delete without a precondition can conflict by a 404 only; an apply cannot conflict.
    let needs_object = matches!(op, Op::Delete { .. }) || (precondition.is_some() && !creates);
    match result {
        ApiResult::Response(200 | 201, body) => match revision_of(&body) {
            Some(revision) => Outcome::Applied { revision },
            None => Outcome::Unknown { reason: format!("response without resourceVersion: {body}") },
        },
        ApiResult::Response(404, _) if needs_object => Outcome::Conflict { key, current: None },
        // The object exists in another version. The response does not contain its revision.
        ApiResult::Response(409, _) if precondition.is_some() => Outcome::Conflict { key, current: Some(0) },
        result @ (ApiResult::Response(400..=499 | 503 | 507, _) | ApiResult::NotSent(_)) => {
            Outcome::Rejected { reason: reason(result) }
        }
        other => Outcome::Unknown { reason: reason(other) },
    }
}

fn reason(result: ApiResult) -> String {
    match result {
        ApiResult::Response(code, body) => format!("{code} {}", body["message"].as_str().unwrap_or_default()),
        ApiResult::NotSent(reason) => format!("not sent: {reason}"),
        ApiResult::Unknown(reason) => reason,
    }
}

/// Revision of an object or a list.
#[must_use]
pub fn revision_of(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn found(object: &Value) -> Option<(u64, Token)> {
    Some((revision_of(object)?, token_of(object)))
}

/// Token of an object; 0 if it has none.
#[must_use]
pub fn token_of(object: &Value) -> Token {
    let token = object["metadata"]["annotations"]["token"].as_str();
    token.and_then(|token| token.parse().ok()).unwrap_or(0)
}

/// Name of an object.
#[must_use]
pub fn name_of(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap_or_default().to_owned()
}

/// Objects of a list.
#[must_use]
pub fn listed(list: &Value) -> Vec<Seen> {
    let items = list["items"].as_array().map_or(&[][..], Vec::as_slice);
    items.iter().map(|item| Seen { key: name_of(item), found: found(item) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(precondition: Option<Precondition>, op: Op) -> Call {
        Call::Txn { preconditions: precondition.into_iter().collect(), ops: vec![op] }
    }

    fn put() -> Op {
        Op::Put { key: key(1, "a"), token: 5, epoch: None, expires: false }
    }

    fn absent() -> Option<Precondition> {
        Some(Precondition::Absent { key: key(1, "a") })
    }

    fn at() -> Option<Precondition> {
        Some(Precondition::At { key: key(1, "a"), revision: 7, token: 4 })
    }

    #[test]
    fn each_write_has_its_verb() {
        let delete = || Op::Delete { key: key(1, "a") };
        let verb = |precondition, op| request(&txn(precondition, op)).method;
        assert_eq!(
            [verb(absent(), put()), verb(at(), put()), verb(None, put()), verb(at(), delete())],
            ["POST", "PUT", "PATCH", "DELETE"]
        );
        let body = request(&txn(at(), put())).body.unwrap();
        assert_eq!((revision_of(&body), token_of(&body)), (Some(7), 5));
    }

    #[test]
    fn only_unambiguous_rejections_are_known_outcomes() {
        let response = |code| ApiResult::Response(code, json!({"metadata": {}}));
        let kind = |precondition: Option<Precondition>, op: Op, result| match outcome(
            &txn(precondition, op),
            result,
        ) {
            Outcome::Conflict { current, .. } => {
                if current.is_some() {
                    "other"
                } else {
                    "nothing"
                }
            }
            Outcome::Rejected { .. } => "rejected",
            Outcome::Unknown { .. } => "unknown",
            _ => "else",
        };
        let delete = || Op::Delete { key: key(1, "a") };
        assert_eq!(kind(absent(), put(), response(409)), "other");
        assert_eq!(kind(at(), put(), response(409)), "other");
        assert_eq!(kind(at(), put(), response(404)), "nothing");
        assert_eq!(kind(None, delete(), response(404)), "nothing");
        // The namespace does not exist, which is independent of the key.
        assert_eq!(kind(absent(), put(), response(404)), "rejected");
        assert_eq!(kind(None, put(), response(409)), "rejected");
        assert_eq!(kind(None, put(), response(503)), "rejected");
        assert_eq!(kind(None, put(), ApiResult::NotSent(String::new())), "rejected");
        assert_eq!(kind(None, put(), response(504)), "unknown");
        assert_eq!(kind(None, put(), response(500)), "unknown");
        assert_eq!(kind(None, put(), response(200)), "unknown", "response without resourceVersion");
        assert_eq!(kind(None, put(), ApiResult::Unknown(String::new())), "unknown");
    }

    #[test]
    fn a_read_returns_the_requested_keys() {
        let item =
            json!({"metadata": {"name": key(1, "b"), "resourceVersion": "3", "annotations": {"token": "9"}}});
        let list = json!({"metadata": {"resourceVersion": "4"}, "items": [item]});
        let keys: Vec<String> = NAMES.iter().map(|name| key(1, name)).collect();
        let Outcome::Read { revision, seen } =
            outcome(&Call::Read { keys: keys.clone() }, ApiResult::Response(200, list))
        else {
            panic!("not a read outcome")
        };
        let found: Vec<_> = seen.iter().map(|seen| seen.found).collect();
        assert_eq!((revision, found), (4, vec![None, Some((3, 9)), None]));
    }
}
