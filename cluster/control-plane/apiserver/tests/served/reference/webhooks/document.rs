//! JSON documents with the oddities that other languages produce. In their text, each character stands for one byte.

use rand::prelude::*;
use serde_json::Value;

/// Values of all types, among them those that JSON libraries read differently.
const ODD_VALUES: [&str; 24] = [
    "null",
    "null",
    "null",
    "true",
    "false",
    "0",
    "403",
    "403.0",
    "4e2",
    "256",
    "-1",
    "2147483648",
    "\"\"",
    "\"true\"",
    "\"YWJj\"",
    "\"\\ud800\"",
    "\"caf\u{e9}\"",
    "[]",
    "[null]",
    "[91,93]",
    "[\"a\",null]",
    "{}",
    "{\"a\":null}",
    "{\"a\":\"b\"}",
];
/// Invalid UTF-8, valid UTF-8, halves and pairs of surrogates, and what only looks like them.
const ODD_TEXTS: [&str; 8] = [
    "\u{ff}",
    "\u{e2}\u{82}",
    "\u{ed}\u{a0}\u{80}",
    "\u{c3}\u{a9}",
    "\\uDC00",
    "\\ud83d\\u0041",
    "\\ud83d\\ude00",
    "\\\\ud800",
];

#[derive(Clone)]
pub enum Document {
    Scalar(String),
    List(Vec<Document>),
    Object(Vec<(String, Document)>),
}

impl From<Value> for Document {
    fn from(value: Value) -> Self {
        match value {
            Value::Array(items) => Self::List(items.into_iter().map(Self::from).collect()),
            Value::Object(members) => Self::Object(members.into_iter().map(|(k, v)| (k, v.into())).collect()),
            scalar => Self::Scalar(scalar.to_string()),
        }
    }
}

impl Document {
    /// Returns the text of a value after up to `most` random changes.
    pub fn changed(value: Value, most: usize, random: &mut StdRng) -> String {
        let mut document = Self::from(value);
        for _ in 0..random.random_range(0..=most) {
            document.change(random);
        }
        document.text()
    }

    fn change(&mut self, random: &mut StdRng) {
        match self {
            Self::Scalar(text) if text.starts_with('"') && random.random_bool(0.7) => {
                text.insert_str(text.len() - 1, ODD_TEXTS.choose(random).unwrap());
            }
            Self::List(items) if !items.is_empty() && random.random_bool(0.8) => {
                items.choose_mut(random).unwrap().change(random);
            }
            Self::Object(members) if !members.is_empty() => change_member(members, random),
            _ => *self = odd_value(random),
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Scalar(_) => 1,
            Self::List(items) => 1 + items.iter().take(3).map(Self::weight).sum::<usize>(),
            Self::Object(members) => 1 + members.iter().map(|(_, value)| value.weight()).sum::<usize>(),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Scalar(text) => text.clone(),
            Self::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(Self::text)).join(",")),
            Self::Object(members) => {
                let members = members.iter().map(|(key, value)| format!("\"{key}\": {}", value.text()));
                format!("{{{}}}", Vec::from_iter(members).join(", "))
            }
        }
    }
}

fn change_member(members: &mut Vec<(String, Document)>, random: &mut StdRng) {
    let positions = Vec::from_iter(0..members.len());
    let at = *positions.choose_weighted(random, |at| members[*at].1.weight()).unwrap();
    let (key, mut value) = members[at].clone();
    if value.weight() > 1 && random.random_bool(0.7) {
        return members[at].1.change(random);
    }
    let beside = at + random.random_range(0..2);
    match random.random_range(0..10) {
        0 => drop(members.remove(at)),
        1 => members[at].0 = key[..1].to_uppercase() + &key[1..],
        2 => members[at].0 = format!("\\u{:04x}{}", key.as_bytes()[0], &key[1..]),
        3 => members[at].1 = odd_value(random),
        4 => members.insert(beside, (key, odd_value(random))),
        5 => members.insert(beside, (key.to_uppercase().replace("\\U", "\\u"), odd_value(random))),
        6 => members.insert(beside, ("unknown".to_owned(), odd_value(random))),
        7 => {
            value.change(random);
            members.insert(beside, (key, value));
        }
        _ => members[at].1.change(random),
    }
}

fn odd_value(random: &mut StdRng) -> Document {
    Document::Scalar((*ODD_VALUES.choose(random).unwrap()).to_owned())
}

pub fn bytes(text: &str) -> Vec<u8> {
    text.chars().map(|letter| u8::try_from(letter).unwrap()).collect()
}
