//! Reads the values of fields, and the files that they name.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api::formats::byte_string;
use base::config_file;

/// Returns the value of a field. As in Go, an empty one counts as missing.
pub(crate) fn nonempty(field: &Option<String>) -> Option<&str> {
    field.as_deref().filter(|value| !value.is_empty())
}

pub(crate) fn read_text(path: impl AsRef<Path>) -> std::io::Result<String> {
    std::fs::read(path).map(config_file::to_text)
}

/// Returns the PEM text in the field `NAME-data`, or in the file that the field `NAME` names.
pub(crate) fn read_pem(name: &str, data: Option<&str>, file: Option<&str>) -> Result<Option<String>> {
    ensure!(data.is_none() || file.is_none(), "{name} and {name}-data are both set: remove one");
    if let Some(data) = data {
        let bytes = byte_string::decode(data.trim()).with_context(|| format!("{name}-data"))?;
        return Ok(Some(config_file::to_text(bytes)));
    }
    file.map(|file| read_text(file).with_context(|| format!("{name} {file}"))).transpose()
}
