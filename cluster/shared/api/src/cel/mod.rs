//! CEL as used by admission and by the validation rules of custom resources. An [`Activation`] provides the
//! variables.
//!
//! The parser and the function libraries are those of the crates `cel` and `kube-cel`. The type checker and the
//! interpreter are implemented here, because Kubernetes requires cost limits, lazily evaluated variables, typed
//! construction (`Object.spec{...}`), calls of the authorizer, and type checks at compile time.
//!
//! - `parse`: parser, and macros that the crate does not support; `signs`: workaround for repeated signs; `nesting`,
//!   `stack`: limits and stack size of the recursion
//! - `types`, `library`, `check`: type checker, and the signatures of all functions; `names`: escaped field names
//! - `cost`: estimated maximum cost of an expression
//! - `eval`, `lookup`, `operators`, `calls`: the interpreter; `authz`, `quantities`: functions of the authorizer and of quantities
//! - `values`: conversion between JSON and CEL; `unordered`: lists of type `set` and `map`; `expression`: expressions
//!   over one JSON value; `device_selector`: selectors of devices

pub mod admission;
mod authz;
mod calls;
mod check;
pub(crate) mod cost;
mod device_selector;
mod eval;
mod expression;
mod library;
mod lookup;
mod names;
mod nesting;
mod operators;
mod parse;
mod quantities;
mod signs;
mod stack;
mod types;
mod unordered;
mod values;

pub use authz::{Authorizer, Check, Decision, Principal, ResourceCheck};
pub(crate) use calls::call_with_text;
pub(crate) use check::check_nodes;
pub use check::{Scope, check};
pub use device_selector::{DeviceSelector, DeviceVariable};
pub use eval::{Outcome, evaluate, evaluate_here};
pub use expression::Expression;
pub use names::is_reserved;
pub(crate) use names::{escape, field_key};
pub use parse::{Depth, Program};
pub use types::{Fields, ObjectType, Type};
pub use unordered::{ItemKey, UnorderedLists};
pub use values::{Constructed, Val, from_json, to_json, type_name};

use crate::json::Value;

/// Cost limit of an evaluation (Kubernetes' `PerCallLimit`): about 0.1 s.
pub const CALL_LIMIT: u64 = 1_000_000;

/// Error of an evaluation.
#[derive(Clone, Debug, PartialEq)]
pub enum EvalError {
    /// The expression failed: `no such key: replicas`. Logical operators may ignore it.
    Failed(String),
    /// The cost exceeded [`CALL_LIMIT`].
    CostLimitExceeded,
    /// A decision of the authorizer is needed. Evaluate again when it is available.
    DecisionNeeded(Box<Check>),
}

impl EvalError {
    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self::Failed(text.into())
    }

    /// Returns the text for error messages.
    pub fn text(&self) -> String {
        match self {
            Self::Failed(text) => text.clone(),
            Self::CostLimitExceeded => "operation cancelled: actual cost limit exceeded".to_owned(),
            Self::DecisionNeeded(_) => "authorizer decision not available".to_owned(),
        }
    }
}

/// The variables of an expression.
pub trait Activation: Sync {
    /// Returns a JSON variable. It is not copied; only the parts that an expression uses are.
    fn json(&self, name: &str) -> Option<&Value>;

    /// Returns a variable with a CEL value: `authorizer`, `authorizer.requestResource`.
    fn value(&self, name: &str) -> Option<Val>;

    /// Returns the composed variable `variables.NAME`, evaluated at most once; `None` if undefined.
    fn composed(&self, name: &str) -> Option<Result<Val, EvalError>>;

    /// Returns the authorizer's decision; `None` if it is not available yet.
    fn decide(&self, check: &Check) -> Option<Decision>;

    /// Returns the value of all keys that a map does not have; `None` if they are an error.
    fn missing_key(&self, _map: &Val) -> Option<Val> {
        None
    }

    /// Returns the unordered lists in the variables.
    fn unordered_lists(&self) -> UnorderedLists {
        UnorderedLists::default()
    }
}
