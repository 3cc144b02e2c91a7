//! Identity of the object in a request's body, for the audit log.

use api::json::{Value, reader};

const FIELDS: [&str; 4] = ["namespace", "name", "uid", "resourceVersion"];

/// Metadata that identifies an object. Absent and invalid fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectIdentity {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

impl ObjectIdentity {
    pub(crate) fn from_object(object: &Value) -> Self {
        let metadata = &object["metadata"];
        Self::from_fields(FIELDS.map(|field| metadata[field].as_str().unwrap_or_default().to_owned()))
    }

    /// Reads a body that may be invalid. Of duplicate fields the last one counts, as for the decoder.
    pub(crate) fn from_json(body: &[u8]) -> Self {
        fn fields(body: &str) -> Option<[Option<&str>; 4]> {
            let [metadata] = reader::members(body, ["metadata"]).ok()?;
            reader::members(metadata?, FIELDS).ok()
        }
        let body = base::go_json::valid_unicode(body);
        let text = |json: Option<&str>| serde_json::from_str(json?).ok();
        Self::from_fields(fields(&body).unwrap_or_default().map(|json| text(json).unwrap_or_default()))
    }

    fn from_fields([namespace, name, uid, resource_version]: [String; 4]) -> Self {
        Self { namespace, name, uid, resource_version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_has_the_same_identity_before_and_after_parsing() {
        for (body, expected) in [
            (
                r#"{"metadata":{"name":"p","namespace":"b","uid":"u","resourceVersion":"7"}}"#,
                ["b", "p", "u", "7"],
            ),
            (r#"{"metadata":{"name":"p"},"metadata":{"name":"q","name":"\u0072"}}"#, ["", "r", "", ""]),
            (r#"{"metadata":{"name":1,"uid":"u"}}"#, ["", "", "u", ""]),
            (r#"{"metadata":{"name":"p"}"#, [""; 4]),
            (r#"[{"op":"add"}]"#, [""; 4]),
        ] {
            let expected = ObjectIdentity::from_fields(expected.map(str::to_owned));
            assert_eq!(ObjectIdentity::from_json(body.as_bytes()), expected, "{body}");
            let parsed = serde_json::from_str(body).unwrap_or_default();
            assert_eq!(ObjectIdentity::from_object(&parsed), expected, "{body}");
        }
    }
}
