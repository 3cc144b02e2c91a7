//! Built-in resources.

use kinds::ResourceSet;
use std::sync::LazyLock;

/// ResourceSet of the built-in resources, created once.
pub(crate) static BUILTIN: LazyLock<ResourceSet> = LazyLock::new(ResourceSet::builtin);
