//! Decodes protobuf bodies, which client-go (and kubectl since 1.32) sends, to JSON.

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::MAGIC;
use super::messages::{Field, Kind, Message, Shape, message, of_kind};
use super::scalar::{put_json, read_int_or_string, read_quantity, read_raw, read_time, text_of};
use super::wire::{Fields, Malformed, Wire, varint};
use crate::Status;

/// Maximum nesting depth; valid bodies have less.
const DEEPEST: usize = 64;

/// Converts a protobuf body to JSON.
pub fn to_json(body: &[u8]) -> Result<Bytes, Status> {
    to_json_as(body, |_, _| None)
}

/// Converts a protobuf body to JSON. `replacement` gets `apiVersion` and kind of the body, and can return another
/// `apiVersion` whose message has the same fields: for versions that are no longer served.
pub fn to_json_as(
    body: &[u8],
    replacement: impl FnOnce(&str, &str) -> Option<&'static str>,
) -> Result<Bytes, Status> {
    let bad = |why: Malformed| Status::bad_request(format!("cannot decode the protobuf body: {why}"));
    let envelope = body.strip_prefix(MAGIC).ok_or_else(|| bad(Malformed("the prefix k8s\\0 is missing")))?;
    let Envelope { version, kind, raw } = open(envelope).map_err(bad)?;
    let version = replacement(version, kind).unwrap_or(version);
    let message = of_kind(version, kind).ok_or_else(|| {
        let version = version.rsplit('/').next().unwrap_or_default();
        Status::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: the kind has no protobuf encoding"
        ))
    })?;
    let mut decoder = Decoder { json: Vec::with_capacity(raw.len() * 3 / 2 + 128), found: Vec::new() };
    decoder.root(version, kind, message, raw).map_err(bad)?;
    Ok(decoder.json.into())
}

struct Envelope<'b> {
    version: &'b str,
    kind: &'b str,
    raw: &'b [u8],
}

fn open(envelope: &[u8]) -> Result<Envelope<'_>, Malformed> {
    let mut found = Envelope { version: "", kind: "", raw: &[] };
    for field in Fields(envelope) {
        match field? {
            (1, Wire::Bytes(meta)) => {
                for field in Fields(meta) {
                    match field? {
                        (1, Wire::Bytes(text)) => found.version = text_of(text)?,
                        (2, Wire::Bytes(text)) => found.kind = text_of(text)?,
                        _ => {}
                    }
                }
            }
            (2, Wire::Bytes(bytes)) => found.raw = bytes,
            _ => {}
        }
    }
    Ok(found)
}

/// Writes JSON. A comma follows each member and element; the closing bracket replaces the last one.
struct Decoder<'b> {
    json: Vec<u8>,
    /// Fields of the messages that are being written, the innermost message last.
    found: Vec<Occurrence<'b>>,
}

/// One occurrence of a field in the input.
#[derive(Clone, Copy)]
struct Occurrence<'b> {
    slot: u16,
    field: &'static Field,
    wire: Wire<'b>,
    /// Key of a map's entry. `wire` is then its value.
    key: &'b str,
}

impl<'b> Decoder<'b> {
    fn root(
        &mut self,
        version: &str,
        kind: &str,
        message: &'static Message,
        bytes: &'b [u8],
    ) -> Result<(), Malformed> {
        self.json.push(b'{');
        let found = self.collect(message, bytes, 0)?;
        for (name, text) in [("apiVersion", version), ("kind", kind)] {
            // Messages such as ObjectReference have these fields themselves.
            if !self.found.iter().any(|occurrence| occurrence.field.name == name) {
                self.name(name);
                put_json(&mut self.json, text);
                self.json.push(b',');
            }
        }
        self.members(found, 0)
    }

    /// Appends the fields of a message to `found`, sorted by slot and key. Returns their position.
    fn collect(
        &mut self,
        message: &'static Message,
        bytes: &'b [u8],
        depth: usize,
    ) -> Result<Range<usize>, Malformed> {
        if depth > DEEPEST {
            return Err(Malformed("nested too deeply"));
        }
        let first = self.found.len();
        self.collect_from(message, 0, bytes)?;
        let found = &mut self.found[first..];
        let is_ordered =
            |a: &Occurrence<'_>, b: &Occurrence<'_>| a.slot < b.slot || (a.slot, a.key) <= (b.slot, b.key);
        if !found.is_sorted_by(is_ordered) {
            found.sort_by_key(|found| (found.slot, found.key));
        }
        Ok(first..self.found.len())
    }

    fn collect_from(
        &mut self,
        message: &'static Message,
        first_slot: u16,
        bytes: &'b [u8],
    ) -> Result<(), Malformed> {
        for field in Fields(bytes) {
            let (number, wire) = field?;
            // Unknown fields, for example of a newer version, are ignored, as in JSON.
            let Some(field) = message.field(number) else { continue };
            let slot = first_slot + field.first_slot;
            match (field.shape, field.kind, wire) {
                (Shape::Inline, Kind::Message(inner), _) => {
                    self.collect_from(self::message(inner), slot, wire.bytes()?)?;
                }
                (Shape::Map, _, _) => {
                    let (key, wire) = entry(wire.bytes()?)?;
                    self.found.push(Occurrence { slot, field, wire, key });
                }
                _ => self.found.push(Occurrence { slot, field, wire, key: "" }),
            }
        }
        Ok(())
    }

    /// Writes collected fields as the members of an open object, and closes it.
    fn members(&mut self, mut found: Range<usize>, depth: usize) -> Result<(), Malformed> {
        let first = found.start;
        while !found.is_empty() {
            let Occurrence { slot, field, .. } = self.found[found.start];
            let count = self.found[found.clone()].iter().take_while(|other| other.slot == slot).count();
            let occurrences = found.start..found.start + count;
            found.start = occurrences.end;
            // JSON omits zeros, except in pointer fields.
            let omits_zero = field.omit && !field.pointer && field.shape == Shape::One;
            if omits_zero && is_zero(field.kind, self.found[occurrences.end - 1].wire)? {
                continue;
            }
            self.name(field.name);
            self.field(occurrences, depth)?;
            self.json.push(b',');
        }
        self.found.truncate(first);
        self.close(b'}');
        Ok(())
    }

    /// Writes the value of a field from all its occurrences. The last one wins, except in lists and maps.
    fn field(&mut self, occurrences: Range<usize>, depth: usize) -> Result<(), Malformed> {
        let Occurrence { field, wire: last, .. } = self.found[occurrences.end - 1];
        match field.shape {
            Shape::One | Shape::Inline => self.value(field.kind, last, depth)?,
            Shape::List => {
                self.json.push(b'[');
                for index in occurrences {
                    self.elements(field.kind, self.found[index].wire, depth)?;
                }
                self.close(b']');
            }
            Shape::Map => {
                self.json.push(b'{');
                for index in occurrences.clone() {
                    let Occurrence { key, wire, .. } = self.found[index];
                    if index + 1 == occurrences.end || self.found[index + 1].key != key {
                        put_json(&mut self.json, key);
                        self.json.push(b':');
                        self.value(field.kind, wire, depth)?;
                        self.json.push(b',');
                    }
                }
                self.close(b'}');
            }
        }
        Ok(())
    }

    /// Writes an element of a list, or several if they are packed numbers.
    fn elements(&mut self, kind: Kind, wire: Wire<'b>, depth: usize) -> Result<(), Malformed> {
        if let (Kind::Int | Kind::Bool, Wire::Bytes(mut packed)) = (kind, wire) {
            while !packed.is_empty() {
                self.elements(kind, Wire::Varint(varint(&mut packed)?), depth)?;
            }
            return Ok(());
        }
        self.value(kind, wire, depth)?;
        self.json.push(b',');
        Ok(())
    }

    fn value(&mut self, kind: Kind, wire: Wire<'b>, depth: usize) -> Result<(), Malformed> {
        let json = &mut self.json;
        match kind {
            Kind::Text => put_json(json, text_of(wire.bytes()?)?),
            Kind::Bool => put_json(json, wire.varint()? != 0),
            Kind::Int => put_json(json, wire.varint()? as i64),
            Kind::Double => put_json(json, f64::from_bits(wire.fixed64()?)),
            Kind::Bytes => put_json(json, STANDARD.encode(wire.bytes()?)),
            Kind::Time | Kind::MicroTime => {
                put_json(json, read_time(wire.bytes()?, kind == Kind::MicroTime)?)
            }
            Kind::Quantity => put_json(json, read_quantity(wire.bytes()?)?),
            Kind::IntOrString => put_json(json, read_int_or_string(wire.bytes()?)?),
            Kind::Raw => json.extend_from_slice(read_raw(wire.bytes()?)?.as_bytes()),
            Kind::Message(inner) => {
                let message = message(inner);
                let found = self.collect(message, wire.bytes()?, depth + 1)?;
                if message.union {
                    return self.union(message, found, depth + 1);
                }
                self.json.push(b'{');
                self.members(found, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Writes the value of a union: its object, otherwise its list, otherwise its boolean.
    fn union(&mut self, message: &Message, found: Range<usize>, depth: usize) -> Result<(), Malformed> {
        let chosen = ["{}", "[]", "!"].iter().find_map(|variant| {
            let mut occurrences = found.clone().filter(|index| self.found[*index].field.name == *variant);
            occurrences.next().map(|first| first..first + 1 + occurrences.count())
        });
        match (chosen, message.variant("[]")) {
            (Some(occurrences), _) => self.field(occurrences, depth)?,
            (None, Some(_)) => self.json.extend_from_slice(b"[]"),
            (None, None) => self.json.extend_from_slice(b"false"),
        }
        self.found.truncate(found.start);
        Ok(())
    }

    /// Writes the name of a field. No name has a character that needs an escape.
    fn name(&mut self, name: &str) {
        self.json.push(b'"');
        self.json.extend_from_slice(name.as_bytes());
        self.json.extend_from_slice(b"\":");
    }

    fn close(&mut self, bracket: u8) {
        self.json.pop_if(|last| *last == b',');
        self.json.push(bracket);
    }
}

/// Returns whether the JSON of a value is null, false, 0 or an empty string.
fn is_zero(kind: Kind, wire: Wire<'_>) -> Result<bool, Malformed> {
    Ok(match kind {
        Kind::Bool | Kind::Int => wire.varint()? == 0,
        Kind::Double => f64::from_bits(wire.fixed64()?) == 0.0,
        Kind::Text | Kind::Bytes | Kind::Time | Kind::MicroTime => wire.bytes()?.is_empty(),
        Kind::Quantity => read_quantity(wire.bytes()?)?.is_empty(),
        Kind::IntOrString => {
            let value = read_int_or_string(wire.bytes()?)?;
            value == 0 || value == ""
        }
        Kind::Raw => matches!(read_raw(wire.bytes()?)?, "null" | "false" | "0" | "\"\"" | "[]"),
        Kind::Message(_) => false,
    })
}

/// Returns key and value of a map's entry.
fn entry(bytes: &[u8]) -> Result<(&str, Wire<'_>), Malformed> {
    let mut key = "";
    let mut value = Wire::Bytes(&[]);
    for field in Fields(bytes) {
        match field? {
            (1, Wire::Bytes(text)) => key = text_of(text)?,
            (2, wire) => value = wire,
            _ => {}
        }
    }
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use crate::json::Value;

    use super::*;

    /// Encodes a length-delimited field.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2, u8::try_from(content.len()).unwrap()];
        out.extend_from_slice(content);
        out
    }

    fn body(version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
        let meta = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
        [MAGIC.to_vec(), field(1, &meta), field(2, raw), field(3, b""), field(4, b"")].concat()
    }

    fn json(bytes: &[u8]) -> Value {
        serde_json::from_slice(&to_json(bytes).unwrap()).unwrap()
    }

    #[test]
    fn decodes_a_namespace_sent_by_kubectl() {
        let meta = [field(1, b"demo"), field(2, b""), field(3, b""), vec![0x38, 0], field(8, b"")].concat();
        let raw = [field(1, &meta), field(2, b""), field(3, &field(1, b""))].concat();
        let expected = crate::json::json!({
            "apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "demo"}, "spec": {}, "status": {},
        });
        assert_eq!(json(&body("v1", "Namespace", &raw)), expected);
    }

    #[test]
    fn maps_bytes_pointers_and_unions() {
        let data = field(2, &[field(1, b"k"), field(2, b"v")].concat());
        assert_eq!(json(&body("v1", "Secret", &data))["data"]["k"], "dg==");
        // `replicas: 0` is a value, `paused: false` is omitted.
        let spec = field(2, &[vec![0x08, 0], vec![0x38, 0]].concat());
        let deployment = json(&body("apps/v1", "Deployment", &spec));
        assert_eq!(deployment["spec"], crate::json::json!({"replicas": 0}));
        let port = [vec![0x18, 80], field(4, &[vec![0x08, 1], field(3, b"web")].concat())].concat();
        let service = json(&body("v1", "Service", &field(2, &field(1, &port))));
        assert_eq!(service["spec"]["ports"][0], crate::json::json!({"port": 80, "targetPort": "web"}));
    }

    #[test]
    fn fields_may_come_in_any_order_and_the_last_value_counts() {
        let entry = |key: &[u8], value: &[u8]| field(2, &[field(1, key), field(2, value)].concat());
        let meta = [
            field(14, b"y"),
            field(1, b"old"),
            field(3, b"old"),
            field(14, b"x"),
            field(1, b"new"),
            field(3, b""),
        ];
        let raw =
            [entry(b"b", b"1"), entry(b"a\"", b"2"), field(1, &meta.concat()), entry(b"b", b"3")].concat();
        // Compared as text: parsing would hide duplicates.
        let members = r#""metadata":{"name":"new","finalizers":["y","x"]},"data":{"a\"":"2","b":"3"}"#;
        let expected = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap",{members}}}"#);
        assert_eq!(to_json(&body("v1", "ConfigMap", &raw)).unwrap(), expected);
    }

    #[test]
    fn a_field_named_kind_is_not_written_twice() {
        let decoded = to_json(&body("v1", "ObjectReference", &field(1, b"Pod"))).unwrap();
        assert_eq!(decoded, r#"{"apiVersion":"v1","kind":"Pod"}"#);
    }

    #[test]
    fn numbers_in_a_list_may_be_packed() {
        let raw = [field(4, &[1, 0x80, 1]), vec![0x20, 7], field(4, &[])].concat();
        let decoded = json(&body("v1", "PodSecurityContext", &raw));
        assert_eq!(decoded["supplementalGroups"], crate::json::json!([1, 128, 7]));
    }

    #[test]
    fn raw_content_must_be_one_json_value() {
        let revision = |data: &[u8]| body("apps/v1", "ControllerRevision", &field(2, &field(1, data)));
        assert_eq!(json(&revision(b" {\"a\": [1]}\n"))["data"], crate::json::json!({"a": [1]}));
        for invalid in [&br#"{},"metadata":{"name":"other"}"#[..], b"{}}", b"", b"\"\xff\""] {
            assert_eq!(to_json(&revision(invalid)).unwrap_err().code, 400, "{invalid:?}");
        }
    }

    #[test]
    fn truncated_and_unknown_bodies_are_rejected() {
        let whole = body("v1", "Secret", &field(2, &field(1, b"key")));
        for end in 4..whole.len() - 4 {
            // Must not panic; some truncated bodies are valid messages.
            let _ = to_json(&whole[..end]);
        }
        assert_eq!(to_json(b"{}").unwrap_err().code, 400);
        assert_eq!(to_json(&body("example.com/v1", "Widget", b"")).unwrap_err().code, 400);
    }
}
