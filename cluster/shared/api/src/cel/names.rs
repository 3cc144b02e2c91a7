//! Names of fields in CEL: keywords and other characters are escaped.

/// Keywords of CEL: a property with such a name is accessed as `__NAME__`, or by its plain name.
const RESERVED: &[&str] = &[
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Returns whether the name is reserved, so that no variable can have it.
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// Returns the keyword of an escaped keyword: `namespace` for `__namespace__`.
pub(super) fn unescape_keyword(name: &str) -> Option<&str> {
    name.strip_prefix("__")?.strip_suffix("__").filter(|keyword| is_reserved(keyword))
}

/// Returns the key of a property in the value of an object. Keywords are not escaped: field selection finds them in
/// both spellings, and the key `__NAME__` of a map is never taken for `NAME`.
pub(crate) fn field_key(name: &str) -> String {
    if is_reserved(name) { name.to_owned() } else { escape(name) }
}

/// Returns a property's name with CEL's escaping.
pub(crate) fn escape(name: &str) -> String {
    if is_reserved(name) {
        return format!("__{name}__");
    }
    if !name.contains(['.', '-', '/']) && !name.contains("__") {
        return name.to_string();
    }
    name.replace("__", "__underscores__")
        .replace('.', "__dot__")
        .replace('-', "__dash__")
        .replace('/', "__slash__")
}
