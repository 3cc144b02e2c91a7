//! Checks whether the JSON of a custom resource is already pruned and defaulted, without building values.

use super::scope::Scope;
use super::tree::{Schema, Type};
use super::walk;
use crate::json::parse_lazily;
use crate::json::reader::{InvalidJson, JsonReader, Token};

/// Returns true only if pruning and defaulting would change nothing. The object's own metadata is skipped, because its schema
/// does not depend on the definition.
pub(crate) fn is_settled(schema: &Schema, json: &str) -> Result<bool, InvalidJson> {
    let mut scan = SchemaScan { json, reader: JsonReader::from_text(json) };
    let token = scan.reader.token()?;
    scan.value(schema, &token, false)
}

/// Each method reads the rest of one value, or stops at the first part that would change.
struct SchemaScan<'j> {
    json: &'j str,
    reader: JsonReader<'j>,
}

impl SchemaScan<'_> {
    /// `in_open_list`: the value is an item of a list that keeps unknown fields.
    fn value(&mut self, schema: &Schema, token: &Token<'_>, in_open_list: bool) -> Result<bool, InvalidJson> {
        let is_open = in_open_list || schema.preserve_unknown;
        match (token, schema.item()) {
            (Token::Null, _) => Ok(schema.nullable || schema.default.is_none()),
            (Token::Object, _) if schema.embedded => self.embedded(schema),
            (Token::Object, _) if !schema.builtin => {
                self.object(schema, is_open || schema.kind != Type::Object)
            }
            (Token::Number(number), _) => Ok(super::scalar::as_integer(schema.kind, number).is_none()),
            (Token::Array, Some(item)) => self.list(item, is_open),
            _ => self.reader.skip_rest(token).map(|()| true),
        }
    }

    fn list(&mut self, item: &Schema, is_open: bool) -> Result<bool, InvalidJson> {
        while self.reader.has_element()? {
            let token = self.reader.token()?;
            if !self.value(item, &token, is_open)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn object(&mut self, schema: &Schema, is_open: bool) -> Result<bool, InvalidJson> {
        let mut defaulted = 0;
        while let Some(name) = self.reader.key()? {
            let token = self.reader.token()?;
            let is_unchanged = match (schema.field(&name), &schema.additional) {
                (Some(field), _) if token == Token::Null && !field.link.get().nullable => false,
                (Some(field), _) => {
                    defaulted += usize::from(field.default.is_some());
                    self.value(field.link.get(), &token, false)?
                }
                (None, Some(values)) => self.value(values.get(), &token, false)?,
                (None, None) => {
                    self.reader.skip_rest(&token)?;
                    is_open
                }
            };
            if !is_unchanged {
                return Ok(false);
            }
        }
        Ok(defaulted == schema.properties.iter().filter(|field| field.default.is_some()).count())
    }

    /// The metadata of an embedded object follows the rules of built-in kinds, so a copy is pruned and defaulted.
    fn embedded(&mut self, schema: &Schema) -> Result<bool, InvalidJson> {
        let (range, _) = self.reader.skip_container()?;
        let Some(stored) = parse_lazily(&self.json.as_bytes()[range]) else { return Ok(false) };
        let mut copy = stored.clone();
        walk::prune(schema, &mut copy, Scope::All);
        walk::default(schema, &mut copy);
        Ok(copy == stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::Value;

    /// Returns `inner` in place of the `@` of each wrapper.
    fn wrapped(wrappers: &[&str], inner: &[String]) -> Vec<String> {
        wrappers.iter().flat_map(|outer| inner.iter().map(move |text| outer.replace('@', text))).collect()
    }

    #[test]
    fn the_scan_agrees_with_pruning_and_defaulting() {
        let parents = [
            r#"{"type":"object","properties":{"a":@}}"#,
            r#"{"type":"object","properties":{"a":@},"x-kubernetes-preserve-unknown-fields":true}"#,
            r#"{"type":"object","properties":{"a":@},"x-kubernetes-embedded-resource":true}"#,
            r#"{"type":"object","additionalProperties":@}"#,
            r#"{"type":"array","items":@}"#,
            r#"{"type":"array","items":@,"x-kubernetes-preserve-unknown-fields":true}"#,
        ];
        let leaves = [
            r#"{"type":"integer"}"#,
            r#"{"type":"integer","default":1}"#,
            r#"{"type":"integer","default":1,"nullable":true}"#,
            r#"{"type":"object"}"#,
            r#"{"x-kubernetes-preserve-unknown-fields":true}"#,
        ];
        let schemas = wrapped(&parents, &wrapped(&parents, &leaves.map(String::from)));
        let containers = [r#"{"a":@}"#, r#"{"a":@,"b":@}"#, "[@,@]", "@"];
        let contents = ["2", "2.0", "null", "{}", r#"{"metadata":{"b":[]}}"#].map(String::from);
        let values = wrapped(&containers, &wrapped(&containers, &contents));
        let objects = wrapped(&containers[..1], &values);
        for definition in wrapped(&parents[..1], &schemas) {
            let schema = crate::schema::from_crd(&serde_json::from_str::<Value>(&definition).unwrap());
            for json in &objects {
                let stored: Value = serde_json::from_str(json).unwrap();
                let mut served = stored.clone();
                walk::prune(&schema, &mut served, Scope::All);
                walk::default(&schema, &mut served);
                let is_unchanged = served == stored;
                let found = is_settled(&schema, json).unwrap();
                // The scan may refuse an embedded object in a list that keeps unknown fields.
                let is_cautious = !found && definition.contains("embedded") && definition.contains("items");
                assert!(found == is_unchanged || is_cautious, "{found} for {json} with {definition}");
            }
        }
    }
}
