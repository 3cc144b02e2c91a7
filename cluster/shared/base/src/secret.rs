//! Values that must not appear in logs and error messages.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A token, password or private key. `Debug` prints `<redacted>`, and there is no `Display`.
///
/// It is serialized like the value itself. Comparisons do not take constant time, so they must not authenticate a client.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret<T = String>(T);

impl<T> Secret<T> {
    pub const fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the value. The caller must not log it.
    pub fn expose(&self) -> &T {
        &self.0
    }

    /// Like [`Self::expose`], for changing the value.
    pub fn expose_mut(&mut self) -> &mut T {
        &mut self.0
    }

    /// Like [`Self::expose`], for taking the value.
    pub fn into_exposed(self) -> T {
        self.0
    }
}

impl<T> From<T> for Secret<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    struct Login {
        password: Option<Secret>,
    }

    #[test]
    fn a_secret_is_read_and_stored_as_text_but_not_printed() {
        let login: Login = crate::config_file::read("password: 0123").unwrap();
        assert_eq!(serde_json::to_string(&login).unwrap(), r#"{"password":"0123"}"#);
        assert_eq!(format!("{login:?}"), "Login { password: Some(<redacted>) }");
    }
}
