//! Label and field selectors, parsed from their string form or from `LabelSelector` values.

mod fields;

pub use fields::{FieldRequirement, FieldSelector};

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;

use crate::field::FieldError;
use crate::formats::names;
use crate::json::{Value, has, items, members, text, texts};
use crate::status::Status;

/// Maximum number of requirements in a selector of a request. Each is tested on every object and event.
const MAX_REQUIREMENTS: usize = 100;

/// Checks the number of requirements in the selector `parameter` of a request.
///
/// # Errors
/// 400 with the limit.
pub fn check_requirements(parameter: &str, count: usize) -> Result<(), Status> {
    if count > MAX_REQUIREMENTS {
        return Err(Status::bad_request(format!(
            "{parameter} must have at most {MAX_REQUIREMENTS} requirements, not {count}"
        )));
    }
    Ok(())
}

/// Comparison operator of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operator {
    Equals,
    In,
    NotEquals,
    NotIn,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

impl Operator {
    /// Parses the operator of an entry of `matchExpressions`.
    fn from_name(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }
}

/// A requirement on a label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    /// Sorted, without duplicates.
    pub values: Vec<String>,
}

impl Requirement {
    /// Creates a requirement without validating the key and the values.
    pub fn new<'a>(key: &str, operator: Operator, values: impl IntoIterator<Item = &'a String>) -> Self {
        let mut values: Vec<String> = values.into_iter().cloned().collect();
        values.sort_unstable();
        values.dedup();
        Self { key: key.to_owned(), operator, values }
    }

    fn matches(&self, value: Option<&str>) -> bool {
        let listed = |value: &str| self.values.binary_search_by(|v| v.as_str().cmp(value)).is_ok();
        let number = |text: &str| text.parse::<i64>().ok();
        let bound = || self.values.first().and_then(|v| number(v));
        match (self.operator, value) {
            (Operator::Equals | Operator::In, value) => value.is_some_and(listed),
            (Operator::NotEquals | Operator::NotIn, value) => !value.is_some_and(listed),
            (Operator::Exists, value) => value.is_some(),
            (Operator::DoesNotExist, value) => value.is_none(),
            (Operator::GreaterThan, value) => value.and_then(number).zip(bound()).is_some_and(|(v, b)| v > b),
            (Operator::LessThan, value) => value.and_then(number).zip(bound()).is_some_and(|(v, b)| v < b),
        }
    }

    /// Validates key and values like Kubernetes' `NewRequirement`.
    fn checked(key: &str, operator: Operator, mut values: Vec<String>) -> Result<Self, String> {
        values.sort_unstable();
        values.dedup();
        check_key(key)?;
        if matches!(operator, Operator::GreaterThan | Operator::LessThan) {
            for (i, value) in values.iter().enumerate() {
                if value.parse::<i64>().is_err() {
                    let detail = "for 'Gt', 'Lt' operators, the value must be an integer";
                    let error = FieldError::invalid(format!("values[{i}]"), value.as_str(), detail);
                    return Err(error.to_string());
                }
            }
        }
        for (i, value) in values.iter().enumerate() {
            let reasons = names::label_value(value);
            if !reasons.is_empty() {
                let path = format!("values[{i}][{key}]");
                let error = FieldError::invalid(path, value.as_str(), reasons.join("; "));
                return Err(error.to_string());
            }
        }
        let key = key.to_owned();
        Ok(Self { key, operator, values })
    }
}

/// The form in the query parameter `labelSelector`.
impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let values = self.values.join(",");
        match self.operator {
            Operator::Equals => write!(f, "{key}={values}"),
            Operator::NotEquals => write!(f, "{key}!={values}"),
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Exists => write!(f, "{key}"),
            Operator::DoesNotExist => write!(f, "!{key}"),
            Operator::GreaterThan => write!(f, "{key}>{values}"),
            Operator::LessThan => write!(f, "{key}<{values}"),
        }
    }
}

fn check_key(key: &str) -> Result<(), String> {
    let reasons = names::qualified(key);
    match reasons.is_empty() {
        true => Ok(()),
        false => Err(FieldError::invalid("<nil>", key, reasons.join("; ")).to_string()),
    }
}

/// A conjunction of requirements; without requirements it matches everything.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LabelSelector {
    pub requirements: Vec<Requirement>,
}

impl LabelSelector {
    /// Parses the `labelSelector` query parameter. Errors have Kubernetes' wording.
    pub fn parse(text: &str) -> Result<LabelSelector, Status> {
        let tokens = scan(text);
        let mut parser = Parser { tokens, at: 0 };
        parser.selector().map_err(Status::bad_request)
    }

    /// Converts a `metav1.LabelSelector` value. Returns `None` for null, which matches nothing.
    pub fn from_value(selector: &Value) -> Result<Option<LabelSelector>, String> {
        if selector.is_null() {
            return Ok(None);
        }
        let mut requirements = Vec::new();
        for (key, value) in members(selector, "matchLabels") {
            let values = vec![value.as_str().unwrap_or_default().to_owned()];
            requirements.push(Requirement::checked(key, Operator::In, values)?);
        }
        for expression in items(selector, "matchExpressions") {
            let name = text(expression, "operator");
            let operator = Operator::from_name(name)
                .ok_or_else(|| format!("{name:?} is not a valid label selector operator"))?;
            let values = texts(expression, "values").map(str::to_owned).collect();
            let key = text(expression, "key");
            requirements.push(Requirement::checked(key, operator, values)?);
        }
        Ok(Some(LabelSelector { requirements }))
    }

    /// Converts the selector of a typed object. With an unknown operator, it matches nothing.
    pub fn from_typed(selector: &meta::LabelSelector) -> LabelSelector {
        let mut converted = selector.match_labels.as_ref().map(Self::from_labels).unwrap_or_default();
        for expression in selector.match_expressions.iter().flatten() {
            converted.requirements.push(match Operator::from_name(&expression.operator) {
                Some(operator) => {
                    Requirement::new(&expression.key, operator, expression.values.iter().flatten())
                }
                None => Requirement::new(&expression.key, Operator::In, []),
            });
        }
        converted
    }

    /// Like [`Self::from_typed`], but returns `None` if an operator is unknown or lacks its values.
    pub fn try_from_typed(selector: &meta::LabelSelector) -> Option<LabelSelector> {
        for expression in selector.match_expressions.iter().flatten() {
            let operator = Operator::from_name(&expression.operator)?;
            if matches!(operator, Operator::In | Operator::NotIn) && expression.values.is_none() {
                return None;
            }
        }
        Some(Self::from_typed(selector))
    }

    /// Returns the selector that requires all of these labels.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> LabelSelector {
        let requirements = labels.iter().map(|(key, value)| Requirement::new(key, Operator::Equals, [value]));
        LabelSelector { requirements: requirements.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }

    /// Matches labels returned by the lookup function `get`.
    pub fn matches_by<'a>(&self, get: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.requirements.iter().all(|r| r.matches(get(&r.key)))
    }

    /// Matches a list of labels.
    pub fn matches<K: AsRef<str>, V: AsRef<str>>(&self, labels: &[(K, V)]) -> bool {
        self.matches_by(|key| lookup(labels, key))
    }

    /// Matches the labels of a typed object.
    pub fn matches_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.matches_by(|key| labels.get(key).map(String::as_str))
    }

    /// Matches a map of labels (`metadata.labels`).
    pub fn matches_map(&self, labels: &Value) -> bool {
        self.matches_by(|key| labels.get(key).and_then(Value::as_str))
    }
}

/// Formats a `metav1.LabelSelector` value: `a=b,c in (d,e)`; `<none>` if empty.
pub fn format_value(selector: &Value) -> String {
    if !has(selector, "matchLabels") && !has(selector, "matchExpressions") {
        return "<none>".into();
    }
    let mut parts: Vec<(String, String)> = Vec::new();
    for (key, value) in members(selector, "matchLabels") {
        let value = value.as_str().unwrap_or_default();
        parts.push((key.clone(), format!("{key}={value}")));
    }
    for e in items(selector, "matchExpressions") {
        let key = text(e, "key");
        let mut values: Vec<&str> = texts(e, "values").collect();
        values.sort_unstable();
        let values = values.join(",");
        let part = match text(e, "operator") {
            "In" => format!("{key} in ({values})"),
            "NotIn" => format!("{key} notin ({values})"),
            "DoesNotExist" => format!("!{key}"),
            _ => key.to_owned(),
        };
        parts.push((key.to_owned(), part));
    }
    parts.sort_by(|a, b| a.0.cmp(&b.0));
    let parts: Vec<String> = parts.into_iter().map(|(_, part)| part).collect();
    match parts.is_empty() {
        true => "<none>".into(),
        false => parts.join(","),
    }
}

/// Formats a map of labels: `a=b,c=d`; `<none>` if empty.
pub fn format_map(map: &Value) -> String {
    let pairs = map.as_object().into_iter().flatten();
    let mut parts: Vec<String> =
        pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    parts.sort_unstable();
    match parts.is_empty() {
        true => "<none>".into(),
        false => parts.join(","),
    }
}

fn lookup<'a, K: AsRef<str>, V: AsRef<str>>(pairs: &'a [(K, V)], key: &str) -> Option<&'a str> {
    let pair = pairs.iter().find(|(k, _)| k.as_ref() == key);
    pair.map(|(_, value)| value.as_ref())
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// One of `( ) , ! = == != < >`.
    Symbol(&'static str),
    End,
}

impl Token {
    fn literal(&self) -> &str {
        match self {
            Token::Word(word) => word,
            Token::Symbol(symbol) => symbol,
            Token::End => "",
        }
    }
}

const SYMBOLS: [&str; 9] = ["!=", "==", "=", "!", "(", ")", ",", "<", ">"];

fn scan(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if let Some(symbol) = SYMBOLS.iter().find(|s| rest.starts_with(**s)) {
            tokens.push(Token::Symbol(symbol));
            rest = rest[symbol.len()..].trim_start();
            continue;
        }
        let stop = |c: char| c.is_whitespace() || "=!(),<>".contains(c);
        let end = rest.find(stop).unwrap_or(rest.len());
        tokens.push(Token::Word(rest[..end].to_owned()));
        rest = rest[end..].trim_start();
    }
    tokens.push(Token::End);
    tokens
}

struct Parser {
    tokens: Vec<Token>,
    at: usize,
}

impl Parser {
    fn peek(&self) -> &Token {
        &self.tokens[self.at.min(self.tokens.len() - 1)]
    }

    fn take(&mut self) -> Token {
        let token = self.peek().clone();
        self.at += 1;
        token
    }

    fn found(token: &Token, expected: &str) -> String {
        format!("found '{}', expected: {expected}", token.literal())
    }

    fn selector(&mut self) -> Result<LabelSelector, String> {
        let mut requirements = Vec::new();
        loop {
            match self.peek() {
                Token::End => return Ok(LabelSelector { requirements }),
                Token::Word(_) | Token::Symbol("!") => {}
                other => return Err(Self::found(other, "!, identifier, or 'end of string'")),
            }
            let requirement = self.requirement();
            requirements.push(requirement.map_err(|e| format!("unable to parse requirement: {e}"))?);
            match self.take() {
                Token::End => return Ok(LabelSelector { requirements }),
                Token::Symbol(",") => match self.peek() {
                    Token::Word(_) | Token::Symbol("!") => {}
                    other => return Err(Self::found(other, "identifier after ','")),
                },
                other => return Err(Self::found(&other, "',' or 'end of string'")),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        let negated = *self.peek() == Token::Symbol("!");
        if negated {
            self.take();
        }
        let key = match self.take() {
            Token::Word(word) => word,
            other => return Err(Self::found(&other, "identifier")),
        };
        check_key(&key)?;
        // `!key` is complete, so the caller rejects an operator after it.
        if negated || matches!(self.peek(), Token::End | Token::Symbol(",")) {
            let operator = match negated {
                true => Operator::DoesNotExist,
                false => Operator::Exists,
            };
            return Requirement::checked(&key, operator, Vec::new());
        }
        let operator = match self.take() {
            Token::Word(word) if word == "in" => Operator::In,
            Token::Word(word) if word == "notin" => Operator::NotIn,
            Token::Symbol("=" | "==") => Operator::Equals,
            Token::Symbol("!=") => Operator::NotEquals,
            Token::Symbol(">") => Operator::GreaterThan,
            Token::Symbol("<") => Operator::LessThan,
            other => return Err(Self::found(&other, "in, notin, =, ==, !=, gt, lt")),
        };
        let values = match operator {
            Operator::In | Operator::NotIn => self.list()?,
            _ => vec![self.exact()?],
        };
        Requirement::checked(&key, operator, values)
    }

    fn exact(&mut self) -> Result<String, String> {
        if matches!(self.peek(), Token::End | Token::Symbol(",")) {
            return Ok(String::new());
        }
        match self.take() {
            Token::Word(word) => Ok(word),
            other => Err(Self::found(&other, "identifier")),
        }
    }

    /// Parses `(a,b,c)`; an empty item is the empty value.
    fn list(&mut self) -> Result<Vec<String>, String> {
        let open = self.take();
        if open != Token::Symbol("(") {
            return Err(format!("found '{}' expected: '('", open.literal()));
        }
        let mut values = Vec::new();
        if !matches!(self.peek(), Token::Word(_) | Token::Symbol("," | ")")) {
            return Err(Self::found(self.peek(), "',', ')' or identifier"));
        }
        loop {
            values.push(match self.peek() {
                Token::Word(_) => self.take().literal().to_owned(),
                _ => String::new(),
            });
            match self.take() {
                Token::Symbol(")") => return Ok(values),
                Token::Symbol(",") => {}
                other => return Err(Self::found(&other, "',' or ')'")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::json;

    #[test]
    fn label_selectors_match() {
        let labels = [("app", "web"), ("tier", "front"), ("n", "5")];
        let cases = [
            ("", true),
            ("app=web", true),
            ("app==web, tier in (front, back)", true),
            ("app!=web", false),
            ("zone!=a", true),
            ("tier notin (front)", false),
            ("app", true),
            ("!app", false),
            ("!zone", true),
            ("n>4,n<6", true),
            ("n>5", false),
            ("zone in ()", false),
            ("app=", false),
        ];
        for (text, expected) in cases {
            let selector = LabelSelector::parse(text).unwrap();
            assert_eq!(selector.matches(&labels), expected, "{text}");
        }
    }

    #[test]
    fn label_selector_errors() {
        let cases = [
            ("a b", "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt"),
            ("a in b", "unable to parse requirement: found 'b' expected: '('"),
            ("a,", "found '', expected: identifier after ','"),
            (",a", "found ',', expected: !, identifier, or 'end of string'"),
            ("!a=b", "found '=', expected: ',' or 'end of string'"),
            ("!a in (b)", "found 'in', expected: ',' or 'end of string'"),
            ("a=b=c", "found '=', expected: ',' or 'end of string'"),
        ];
        for (text, message) in cases {
            let error = LabelSelector::parse(text).unwrap_err();
            assert_eq!((error.code, error.message.as_str()), (400, message));
        }
        let error = LabelSelector::parse("-a=b").unwrap_err().message;
        assert!(error.starts_with("unable to parse requirement: <nil>: Invalid value: \"-a\": name part"));
    }

    #[test]
    fn selectors_from_values() {
        let value = json!({"matchLabels": {"a": "b"}, "matchExpressions": [
            {"key": "c", "operator": "In", "values": ["y", "x"]}, {"key": "d", "operator": "Exists"}]});
        let selector = LabelSelector::from_value(&value).unwrap().unwrap();
        assert!(selector.matches(&[("a", "b"), ("c", "x"), ("d", "")]));
        assert!(!selector.matches(&[("a", "b"), ("c", "x")]));
        assert_eq!(format_value(&value), "a=b,c in (x,y),d");
        assert_eq!(format_map(&json!({})), "<none>");
    }

    #[test]
    fn typed_selectors() {
        let labels = BTreeMap::from([("a".to_owned(), "x".to_owned())]);
        let values = Some(vec!["z".to_owned(), "y".to_owned(), "x".to_owned()]);
        for (operator, values, text, matches, is_valid) in [
            ("In", values.clone(), "a in (x,y,z)", true, true),
            ("NotIn", values, "a notin (x,y,z)", false, true),
            ("Exists", None, "a", true, true),
            ("DoesNotExist", None, "!a", false, true),
            ("NotIn", None, "a notin ()", true, false),
            ("Unknown", None, "a in ()", false, false),
        ] {
            let expression =
                meta::LabelSelectorRequirement { key: "a".into(), operator: operator.into(), values };
            let typed = meta::LabelSelector {
                match_labels: Some(labels.clone()),
                match_expressions: Some(vec![expression]),
            };
            let selector = LabelSelector::from_typed(&typed);
            assert_eq!(selector.requirements[0].to_string(), "a=x");
            assert_eq!(selector.requirements[1].to_string(), text);
            assert_eq!(selector.matches_labels(&labels), matches, "{text}");
            assert_eq!(LabelSelector::try_from_typed(&typed).is_some(), is_valid, "{text}");
        }
        assert!(LabelSelector::from_typed(&meta::LabelSelector::default()).is_empty());
    }
}
