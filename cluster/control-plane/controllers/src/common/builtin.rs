//! Built-in resources.

use api::Registry;
use std::sync::LazyLock;

/// Registry of the built-in resources, created once.
pub(crate) static BUILTIN: LazyLock<Registry> = LazyLock::new(Registry::builtin);
