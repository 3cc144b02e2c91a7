//! Security contexts: `user:role:type:level`. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::SeLinuxOptions;

/// A security context.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Context {
    pub user: String,
    pub role: String,
    pub type_: String,
    pub level: String,
}

impl Context {
    /// Returns a context of the system's user without categories.
    pub fn system(role: &str, type_: &str) -> Context {
        Context { user: "system_u".into(), role: role.into(), type_: type_.into(), level: "s0".into() }
    }

    /// Returns `None` unless the text has all four fields.
    pub fn parse(text: &str) -> Option<Context> {
        let mut fields = text.splitn(4, ':').map(str::to_owned);
        Some(Context {
            user: fields.next()?,
            role: fields.next()?,
            type_: fields.next()?,
            level: fields.next()?,
        })
    }

    /// Replaces the level.
    pub fn at(&self, level: &str) -> Context {
        Context { level: level.to_owned(), ..self.clone() }
    }

    /// Replaces the fields that `options` sets.
    pub fn with(&self, options: &SeLinuxOptions) -> Context {
        let field =
            |set: &str, default: &str| if set.is_empty() { default.to_owned() } else { set.to_owned() };
        Context {
            user: field(&options.user, &self.user),
            role: field(&options.role, &self.role),
            type_: field(&options.type_, &self.type_),
            level: field(&options.level, &self.level),
        }
    }

    /// Returns false if a field could be taken for several fields, or for several mount options.
    pub fn is_well_formed(&self) -> bool {
        let has_only =
            |text: &str, signs: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c));
        [&self.user, &self.role, &self.type_].into_iter().all(|name| has_only(name, "_.-"))
            && has_only(&self.level, ":,.-")
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.user, self.role, self.type_, self.level)
    }
}
