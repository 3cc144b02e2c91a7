//! Snippets of nginx configuration. A directive is understood, known to restrict nothing, or an error.
//!
//! - `syntax` splits the text into directives; `variables` translates the variables that snippets define
//! - `reader` reads the directives of a scope, with `headers`, `steps` and `needless`; `snippet` has the result

pub mod headers;
mod needless;
mod reader;
mod snippet;
mod steps;
mod syntax;
mod variables;

pub use reader::{Scope, is_needless, parse, replacement};
pub use snippet::{Modifier, Snippet, SnippetLocation};
pub use steps::{encode_target, is_url};
pub use variables::Variables;
