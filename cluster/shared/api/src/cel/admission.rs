//! Compilation of the CEL expressions in admission policies and webhooks: variables and result types.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crate::cel::{self, Depth, Fields, Program, Scope, Type};

/// Required result type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    Bool,
    Text,
    TextOrNull,
    Anything,
    /// `Object{...}`
    Object,
    /// A list of `JSONPatch{...}`
    JsonPatch,
}

impl Returns {
    fn accepts(self, kind: &Type) -> bool {
        match self {
            Self::Bool => kind.is(&Type::Bool),
            Self::Text => kind.is(&Type::String),
            Self::TextOrNull => kind.is(&Type::String) || kind.is(&Type::Null),
            Self::Anything => true,
            Self::Object => kind.is(&Type::named("Object")),
            Self::JsonPatch => kind.is(&Type::list(Type::named("JSONPatch"))),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Text => "string",
            Self::TextOrNull => "one of [string null_type]",
            Self::Anything => "any",
            Self::Object => "Object",
            Self::JsonPatch => "list(JSONPatch)",
        }
    }
}

/// Variables available to a policy's expressions. Composed variables are added in the order of compilation: each can
/// use the previous ones.
#[derive(Clone, Debug)]
pub struct Environment {
    variables: BTreeMap<String, Type>,
    /// Composed variables by name; `None`: `variables` is undefined.
    composed: Option<Arc<Fields>>,
    /// Depths of composed variables.
    depths: BTreeMap<String, Depth>,
}

/// Type and depths of a composed variable.
#[derive(Clone, Debug)]
pub struct Composed {
    pub kind: Type,
    pub depth: Depth,
}

static REQUEST: LazyLock<Type> = LazyLock::new(request_type);
static NAMESPACE: LazyLock<Type> = LazyLock::new(namespace_type);

impl Composed {
    pub fn new((program, kind): &(Program, Type)) -> Self {
        Self { kind: kind.clone(), depth: program.depth() }
    }
}

impl Environment {
    /// `params`: the policy has a `paramKind`. `composes`: there are `variables`.
    pub fn new(params: bool, composes: bool) -> Self {
        let mut variables: BTreeMap<String, Type> = [
            ("object", Type::Dyn),
            ("oldObject", Type::Dyn),
            ("request", REQUEST.clone()),
            ("namespaceObject", NAMESPACE.clone()),
            ("authorizer", Type::named("kubernetes.authorization.Authorizer")),
            ("authorizer.requestResource", Type::named("kubernetes.authorization.ResourceCheck")),
        ]
        .map(|(name, kind)| (name.to_owned(), kind))
        .into();
        if params {
            variables.insert("params".to_owned(), Type::Dyn);
        }
        let composed = || Arc::new(Fields { name: "kubernetes.variables", fields: BTreeMap::new() });
        let composed = composes.then(composed);
        Self { variables, composed, depths: BTreeMap::new() }
    }

    /// Sets the types of the objects and parameters, which come from schemas.
    pub fn with_types(mut self, object: Type, params: Option<Type>) -> Self {
        self.variables.insert("object".to_owned(), object.clone());
        self.variables.insert("oldObject".to_owned(), object);
        if let Some(params) = params.filter(|_| self.variables.contains_key("params")) {
            self.variables.insert("params".to_owned(), params);
        }
        self
    }

    /// Returns the environment of message expressions, which cannot use the authorizer.
    pub fn without_authorizer(&self) -> Self {
        let mut other = self.clone();
        other.variables.retain(|name, _| !name.starts_with("authorizer"));
        other
    }

    /// Adds `variables.NAME`. If it failed to compile (`None`), its type is `dyn`.
    pub fn add_variable(&mut self, name: &str, compiled: Option<Composed>) {
        if let Some(composed) = &mut self.composed {
            let compiled = compiled.unwrap_or(Composed { kind: Type::Dyn, depth: Depth::default() });
            // The fields are not shared between compilations, so that this does not copy them.
            Arc::make_mut(composed).fields.insert(name.to_owned(), compiled.kind);
            self.depths.insert(name.to_owned(), compiled.depth);
        }
    }

    /// Compiles an expression. The error is the detail of a validation error: `compilation failed: ERROR: ...`, `must
    /// evaluate to bool but got int`.
    pub fn compile(&self, source: &str, returns: Returns) -> Result<(Program, Type), String> {
        let failed = |why: String| format!("compilation failed: {why}");
        let mut program = Program::compile(source).map_err(failed)?;
        let depths = program.composed().iter().filter_map(|name| self.depths.get(name));
        let deepest = depths.copied().fold(Depth::default(), Depth::max);
        program.add_depth(deepest).map_err(failed)?;
        let kind = cel::check(&program, &self.scope(returns)).map_err(failed)?;
        match returns.accepts(&kind) {
            true => Ok((program, kind)),
            false => Err(format!("must evaluate to {} but got {}", returns.name(), kind.name())),
        }
    }

    /// Checks an expression of any result type. The error is the compiler's or type checker's message.
    pub fn check(&self, source: &str) -> Result<Type, String> {
        let program = Program::compile(source)?;
        cel::check(&program, &self.scope(Returns::Anything))
    }

    fn scope(&self, returns: Returns) -> Scope {
        let mut variables = self.variables.clone();
        if let Some(composed) = &self.composed {
            variables.insert("variables".to_owned(), Type::Object(composed.clone()));
        }
        Scope { variables, constructs: matches!(returns, Returns::Object | Returns::JsonPatch) }
    }
}

fn request_type() -> Type {
    let text = || Type::String;
    let kind = || {
        let fields = [("group", text()), ("version", text()), ("kind", text())];
        Type::fields("kubernetes.GroupVersionKind", fields)
    };
    let resource = || {
        let fields = [("group", text()), ("version", text()), ("resource", text())];
        Type::fields("kubernetes.GroupVersionResource", fields)
    };
    let user = Type::fields(
        "kubernetes.UserInfo",
        [
            ("username", text()),
            ("uid", text()),
            ("groups", Type::list(text())),
            ("extra", Type::map(Type::list(text()))),
        ],
    );
    Type::fields(
        "kubernetes.AdmissionRequest",
        [
            ("kind", kind()),
            ("resource", resource()),
            ("subResource", text()),
            ("requestKind", kind()),
            ("requestResource", resource()),
            ("requestSubResource", text()),
            ("name", text()),
            ("namespace", text()),
            ("operation", text()),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

fn namespace_type() -> Type {
    let text = || Type::String;
    let condition = Type::fields(
        "kubernetes.NamespaceCondition",
        [
            ("status", text()),
            ("type", text()),
            ("lastTransitionTime", Type::Timestamp),
            ("message", text()),
            ("reason", text()),
        ],
    );
    let metadata = Type::fields(
        "kubernetes.NamespaceMetadata",
        [
            ("name", text()),
            ("generateName", text()),
            ("namespace", text()),
            ("labels", Type::map(text())),
            ("annotations", Type::map(text())),
            ("UID", text()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("deletionTimestamp", Type::Timestamp),
            ("generation", Type::Int),
            ("resourceVersion", text()),
            ("finalizers", Type::list(text())),
        ],
    );
    Type::fields(
        "kubernetes.Namespace",
        [
            ("metadata", metadata),
            ("spec", Type::fields("kubernetes.NamespaceSpec", [("finalizers", Type::list(text()))])),
            (
                "status",
                Type::fields(
                    "kubernetes.NamespaceStatus",
                    [("conditions", Type::list(condition)), ("phase", text())],
                ),
            ),
        ],
    )
}
