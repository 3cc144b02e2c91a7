//! Query parameters of a request, with typed access to common ones.

use std::time::Duration;

use api::Status;
use api::selector::FieldSelector;

/// The parameter `resourceVersionMatch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VersionMatch {
    Exact,
    NotOlderThan,
}

/// Parameters in their original order. Names may repeat (`command` of exec).
#[derive(Clone, Debug, Default)]
pub struct Query {
    raw: String,
    pairs: Vec<(String, String)>,
}

/// Maximum number of parameters; further ones are ignored.
const MAX_PARAMETERS: usize = 1000;

impl Query {
    pub(crate) fn parse(raw: Option<&str>) -> Self {
        let raw = raw.unwrap_or_default();
        let pairs = form_urlencoded::parse(raw.as_bytes()).into_owned().take(MAX_PARAMETERS).collect();
        Self { raw: raw.to_owned(), pairs }
    }

    /// Returns the unmodified query.
    pub(crate) fn raw(&self) -> &str {
        &self.raw
    }

    pub(crate) fn pairs(&self) -> &[(String, String)] {
        &self.pairs
    }

    /// Returns the first value of a parameter; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.pairs.iter().find(|(k, _)| k == name).map_or("", |(_, v)| v)
    }

    pub(crate) fn all<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q str> {
        self.pairs.iter().filter(move |(k, _)| k == name).map(|(_, v)| v.as_str())
    }

    /// Returns `timeout` (a Go duration such as `30s` or `1m30s`), or `None` if it is missing or zero.
    pub(crate) fn timeout(&self) -> Result<Option<Duration>, Status> {
        let text = self.get("timeout");
        if text.is_empty() {
            return Ok(None);
        }
        let timeout = api::formats::duration::parse(text).ok_or_else(|| {
            Status::bad_request(format!("invalid timeout specified in the request URL - {text:?}"))
        })?;
        Ok((!timeout.is_zero()).then_some(timeout))
    }

    /// Parses a flag like Kubernetes: true if present and neither `false` (in any case) nor `0`.
    pub fn flag(&self, name: &str) -> bool {
        let value = self.pairs.iter().find(|(k, _)| k == name).map(|(_, value)| value);
        value.is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Returns `None` if the flag is missing.
    pub(crate) fn optional_flag(&self, name: &str) -> Option<bool> {
        self.pairs.iter().any(|(k, _)| k == name).then(|| self.flag(name))
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, Status> {
        match self.get(name) {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| {
                Status::bad_request(format!("invalid value {text:?} of the query parameter {name}"))
            }),
        }
    }

    /// Returns `resourceVersion`, or `None` if it is unset. 0 means any version.
    pub(crate) fn resource_version(&self) -> Result<Option<u64>, Status> {
        match self.get("resourceVersion") {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| {
                Status::bad_request(format!("Invalid value: {text:?}: must be a resource version"))
            }),
        }
    }

    pub(crate) fn version_match(&self) -> Result<Option<VersionMatch>, Status> {
        match self.get("resourceVersionMatch") {
            "" => Ok(None),
            "Exact" => Ok(Some(VersionMatch::Exact)),
            "NotOlderThan" => Ok(Some(VersionMatch::NotOlderThan)),
            other => Err(Status::bad_request(format!(
                "resourceVersionMatch: Unsupported value: {other:?}: supported values: \"Exact\", \"NotOlderThan\""
            ))),
        }
    }

    /// Parses `dryRun`. The only supported value is `All`.
    pub fn dry_run(&self) -> Result<bool, Status> {
        let mut values = self.all("dryRun").filter(|v| !v.is_empty()).peekable();
        if values.peek().is_none() {
            return Ok(false);
        }
        match values.find(|v| *v != "All") {
            None => Ok(true),
            Some(other) => Err(Status::bad_request(format!(
                "dryRun: Unsupported value: {other:?}: supported values: \"All\""
            ))),
        }
    }

    /// Returns NAME of `metadata.name=NAME` in the field selector, which authorization uses as the name.
    pub(crate) fn name_in_field_selector(&self) -> Option<String> {
        let selector = FieldSelector::parse(self.get("fieldSelector")).ok()?;
        selector.required("metadata.name").filter(|name| !name.is_empty()).map(str::to_owned)
    }
}
