// A table of facts.
//! Signatures of all functions: standard CEL, its extensions, and Kubernetes' libraries.
//!
//! `TYPE.name(arguments) result` is a method, `name(arguments) result` a function. If the name before a function's
//! dot is not a type, it is a namespace. `A` and `B` are type parameters.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use super::types::Type;

const SIGNATURES: &str = r#"
_==_(A, A) bool
_!=_(A, A) bool
_?_:_(bool, A, A) A
_&&_(bool, bool) bool
_||_(bool, bool) bool
!_(bool) bool
@not_strictly_false(bool) bool
-_(int) int
-_(double) double
_+_(int, int) int
_+_(uint, uint) uint
_+_(double, double) double
_+_(string, string) string
_+_(bytes, bytes) bytes
_+_(list(A), list(A)) list(A)
_+_(duration, duration) duration
_+_(timestamp, duration) timestamp
_+_(duration, timestamp) timestamp
_-_(int, int) int
_-_(uint, uint) uint
_-_(double, double) double
_-_(duration, duration) duration
_-_(timestamp, duration) timestamp
_-_(timestamp, timestamp) duration
_*_(int, int) int
_*_(uint, uint) uint
_*_(double, double) double
_/_(int, int) int
_/_(uint, uint) uint
_/_(double, double) double
_%_(int, int) int
_%_(uint, uint) uint
@in(A, list(A)) bool
@in(A, map(A, B)) bool
_[_](list(A), int) A
_[_](map(A, B), A) B
_[_](optional(list(A)), int) optional(A)
_[_](optional(map(A, B)), A) optional(B)
_[?_](list(A), int) optional(A)
_[?_](map(A, B), A) optional(B)
_[?_](optional(list(A)), int) optional(A)
_[?_](optional(map(A, B)), A) optional(B)
size(string) int
size(bytes) int
size(list(A)) int
size(map(A, B)) int
string.size() int
bytes.size() int
list(A).size() int
map(A, B).size() int
type(A) type
dyn(A) dyn
bool(bool) bool
bool(string) bool
bytes(bytes) bytes
bytes(string) bytes
double(double) double
double(int) double
double(string) double
double(uint) double
duration(duration) duration
duration(string) duration
duration(int) duration
int(int) int
int(double) int
int(string) int
int(timestamp) int
int(duration) int
int(uint) int
uint(uint) uint
uint(double) uint
uint(int) uint
uint(string) uint
string(string) string
string(bool) string
string(bytes) string
string(double) string
string(duration) string
string(int) string
string(timestamp) string
string(uint) string
string(net.IP) string
string(net.CIDR) string
timestamp(timestamp) timestamp
timestamp(string) timestamp
timestamp(int) timestamp
string.contains(string) bool
string.startsWith(string) bool
string.endsWith(string) bool
string.matches(string) bool
matches(string, string) bool
timestamp.getFullYear() int
timestamp.getFullYear(string) int
timestamp.getMonth() int
timestamp.getMonth(string) int
timestamp.getDayOfYear() int
timestamp.getDayOfYear(string) int
timestamp.getDayOfMonth() int
timestamp.getDayOfMonth(string) int
timestamp.getDate() int
timestamp.getDate(string) int
timestamp.getDayOfWeek() int
timestamp.getDayOfWeek(string) int
timestamp.getHours() int
timestamp.getHours(string) int
timestamp.getMinutes() int
timestamp.getMinutes(string) int
timestamp.getSeconds() int
timestamp.getSeconds(string) int
timestamp.getMilliseconds() int
timestamp.getMilliseconds(string) int
duration.getHours() int
duration.getMinutes() int
duration.getSeconds() int
duration.getMilliseconds() int
optional.none() optional(A)
optional.of(A) optional(A)
optional.ofNonZeroValue(A) optional(A)
optional.unwrap(list(optional(A))) list(A)
list(optional(A)).unwrapOpt() list(A)
optional(A).value() A
optional(A).hasValue() bool
optional(A).or(optional(A)) optional(A)
optional(A).orValue(A) A
cel.@mapInsert(map(A, B), A, B) map(A, B)
cel.@mapInsert(map(A, B), map(A, B)) map(A, B)
cel.@sortBy(list(A), list(B)) list(A)
string.charAt(int) string
string.indexOf(string) int
string.indexOf(string, int) int
string.lastIndexOf(string) int
string.lastIndexOf(string, int) int
string.lowerAscii() string
string.upperAscii() string
string.replace(string, string) string
string.replace(string, string, int) string
string.split(string) list(string)
string.split(string, int) list(string)
string.substring(int) string
string.substring(int, int) string
string.trim() string
string.format(list(dyn)) string
strings.quote(string) string
list(string).join() string
list(string).join(string) string
string.find(string) string
string.findAll(string) list(string)
string.findAll(string, int) list(string)
list(A).isSorted() bool
list(A).sum() A
list(A).min() A
list(A).max() A
list(A).indexOf(A) int
list(A).lastIndexOf(A) int
list(A).slice(int, int) list(A)
list(A).flatten() list(dyn)
list(A).flatten(int) list(dyn)
list(A).distinct() list(A)
list(A).reverse() list(A)
list(A).sort() list(A)
list(A).first() optional(A)
list(A).last() optional(A)
lists.range(int) list(int)
sets.contains(list(A), list(A)) bool
sets.equivalent(list(A), list(A)) bool
sets.intersects(list(A), list(A)) bool
url(string) kubernetes.URL
isURL(string) bool
kubernetes.URL.getScheme() string
kubernetes.URL.getHost() string
kubernetes.URL.getHostname() string
kubernetes.URL.getPort() string
kubernetes.URL.getEscapedPath() string
kubernetes.URL.getQuery() map(string, list(string))
ip(string) net.IP
isIP(string) bool
ip.isCanonical(string) bool
net.IP.family() int
net.IP.isUnspecified() bool
net.IP.isLoopback() bool
net.IP.isLinkLocalMulticast() bool
net.IP.isLinkLocalUnicast() bool
net.IP.isGlobalUnicast() bool
cidr(string) net.CIDR
isCIDR(string) bool
net.CIDR.containsIP(string) bool
net.CIDR.containsIP(net.IP) bool
net.CIDR.containsCIDR(string) bool
net.CIDR.containsCIDR(net.CIDR) bool
net.CIDR.ip() net.IP
net.CIDR.prefixLength() int
net.CIDR.masked() net.CIDR
quantity(string) kubernetes.Quantity
isQuantity(string) bool
kubernetes.Quantity.isInteger() bool
kubernetes.Quantity.asInteger() int
kubernetes.Quantity.asApproximateFloat() double
kubernetes.Quantity.sign() int
kubernetes.Quantity.add(kubernetes.Quantity) kubernetes.Quantity
kubernetes.Quantity.add(int) kubernetes.Quantity
kubernetes.Quantity.sub(kubernetes.Quantity) kubernetes.Quantity
kubernetes.Quantity.sub(int) kubernetes.Quantity
kubernetes.Quantity.isGreaterThan(kubernetes.Quantity) bool
kubernetes.Quantity.isLessThan(kubernetes.Quantity) bool
kubernetes.Quantity.compareTo(kubernetes.Quantity) int
semver(string) kubernetes.Semver
semver(string, bool) kubernetes.Semver
isSemver(string) bool
isSemver(string, bool) bool
kubernetes.Semver.major() int
kubernetes.Semver.minor() int
kubernetes.Semver.patch() int
kubernetes.Semver.isGreaterThan(kubernetes.Semver) bool
kubernetes.Semver.isLessThan(kubernetes.Semver) bool
kubernetes.Semver.compareTo(kubernetes.Semver) int
format.named(string) optional(kubernetes.Format)
format.dns1123Label() kubernetes.Format
format.dns1123Subdomain() kubernetes.Format
format.dns1035Label() kubernetes.Format
format.dns1123LabelPrefix() kubernetes.Format
format.dns1123SubdomainPrefix() kubernetes.Format
format.dns1035LabelPrefix() kubernetes.Format
format.qualifiedName() kubernetes.Format
format.labelValue() kubernetes.Format
format.uri() kubernetes.Format
format.uuid() kubernetes.Format
format.byte() kubernetes.Format
format.date() kubernetes.Format
format.datetime() kubernetes.Format
kubernetes.Format.validate(string) optional(list(string))
jsonpatch.escapeKey(string) string
kubernetes.authorization.Authorizer.path(string) kubernetes.authorization.PathCheck
kubernetes.authorization.Authorizer.group(string) kubernetes.authorization.GroupCheck
kubernetes.authorization.Authorizer.serviceAccount(string, string) kubernetes.authorization.Authorizer
kubernetes.authorization.GroupCheck.resource(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.subresource(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.namespace(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.name(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.fieldSelector(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.labelSelector(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.check(string) kubernetes.authorization.Decision
kubernetes.authorization.PathCheck.check(string) kubernetes.authorization.Decision
kubernetes.authorization.Decision.allowed() bool
kubernetes.authorization.Decision.reason() string
kubernetes.authorization.Decision.errored() bool
kubernetes.authorization.Decision.error() string
"#;

/// Namespaces of functions, which are not variables.
const NAMESPACES: [&str; 8] = ["cel", "format", "ip", "jsonpatch", "lists", "optional", "sets", "strings"];

/// Named types of the libraries.
const NAMED: [&str; 11] = [
    "kubernetes.authorization.Authorizer",
    "kubernetes.authorization.PathCheck",
    "kubernetes.authorization.GroupCheck",
    "kubernetes.authorization.ResourceCheck",
    "kubernetes.authorization.Decision",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.Format",
    "kubernetes.URL",
    "net.IP",
    "net.CIDR",
];

/// An overload of a function.
#[derive(Debug)]
pub(super) struct Overload {
    pub target: Option<Type>,
    pub args: Vec<Type>,
    pub result: Type,
}

static LIBRARY: LazyLock<HashMap<String, Vec<Overload>>> = LazyLock::new(|| {
    let mut library: HashMap<String, Vec<Overload>> = HashMap::new();
    for line in SIGNATURES.lines().filter(|line| !line.is_empty()) {
        let (name, overload) = signature(line);
        library.entry(name).or_default().push(overload);
    }
    let ordered = [
        Type::Bool,
        Type::Int,
        Type::Uint,
        Type::Double,
        Type::String,
        Type::Bytes,
        Type::Timestamp,
        Type::Duration,
    ];
    for name in ["_<_", "_<=_", "_>_", "_>=_"] {
        let same = ordered.iter().map(|kind| [kind.clone(), kind.clone()]);
        let numbers = [Type::Int, Type::Uint, Type::Double];
        let mixed = numbers.iter().flat_map(|a| numbers.iter().map(move |b| [a.clone(), b.clone()]));
        let pairs = same.chain(mixed.filter(|[a, b]| !a.is(b)));
        let overload = |args: [Type; 2]| Overload { target: None, args: args.into(), result: Type::Bool };
        library.insert(name.to_owned(), pairs.map(overload).collect());
    }
    library
});

/// Returns all overloads of a function; empty if it does not exist.
pub(super) fn overloads(name: &str) -> &'static [Overload] {
    LIBRARY.get(name).map_or(&[], Vec::as_slice)
}

pub(super) fn is_namespace(name: &str) -> bool {
    NAMESPACES.contains(&name)
}

fn signature(line: &'static str) -> (String, Overload) {
    // The arguments are in the last pair of brackets at the outermost level.
    let (head, result) = line.rsplit_once(") ").expect("a signature ends with its result");
    let open = opening(head);
    let (head, args) = (&head[..open], &head[open + 1..]);
    let args = split(args).into_iter().map(parsed).collect();
    let (target, name) = match head.rsplit_once('.') {
        Some((before, name)) if is_type(before) => (Some(parsed(before)), name),
        _ => (None, head),
    };
    // `optional.of` is a function, `optional(A).value` a method.
    (name.to_owned(), Overload { target, args, result: parsed(result) })
}

/// Returns the position of the last bracket that is opened but not closed.
fn opening(text: &str) -> usize {
    let mut depth = 0;
    for (i, letter) in text.char_indices().rev() {
        match letter {
            ')' => depth += 1,
            '(' if depth == 0 => return i,
            '(' => depth -= 1,
            _ => {}
        }
    }
    panic!("no open bracket in {text}")
}

fn split(args: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut from = 0;
    let mut parts = Vec::new();
    for (i, letter) in args.char_indices() {
        match letter {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(args[from..i].trim());
                from = i + 1;
            }
            _ => {}
        }
    }
    let last = args[from..].trim();
    parts.extend((!last.is_empty()).then_some(last));
    parts
}

fn is_type(text: &str) -> bool {
    NAMED.contains(&text)
        || ["string", "bytes", "timestamp", "duration"].contains(&text)
        || ["list(", "map(", "optional("].iter().any(|head| text.starts_with(head))
}

fn parsed(text: &str) -> Type {
    match text {
        "A" => return Type::Parameter(0),
        "B" => return Type::Parameter(1),
        "dyn" => return Type::Dyn,
        "bool" => return Type::Bool,
        "int" => return Type::Int,
        "uint" => return Type::Uint,
        "double" => return Type::Double,
        "string" => return Type::String,
        "bytes" => return Type::Bytes,
        "duration" => return Type::Duration,
        "timestamp" => return Type::Timestamp,
        "type" => return Type::Type,
        _ => {}
    }
    let inner = text.split_once('(').and_then(|(head, rest)| Some((head, rest.strip_suffix(')')?)));
    match inner {
        Some(("list", item)) => Type::list(parsed(item)),
        Some(("optional", inner)) => Type::Optional(Arc::new(parsed(inner))),
        Some(("map", both)) => {
            let (key, value) = both.split_once(", ").expect("a map has keys and values");
            Type::Map(Arc::new(parsed(key)), Arc::new(parsed(value)))
        }
        _ => {
            assert!(NAMED.contains(&text), "{text} is not a type");
            Type::named(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_parsed() {
        let methods = overloads("containsIP");
        assert_eq!(methods.len(), 2);
        assert!(methods[1].target.as_ref().is_some_and(|t| t.is(&Type::named("net.CIDR"))));
        assert!(overloads("optional.of")[0].target.is_none());
        assert!(overloads("orValue")[0].target.is_some());
        assert_eq!(overloads("getQuery")[0].result.name(), "map(string, list(string))");
        assert!(overloads("nothing").is_empty());
        assert_eq!(overloads("_<_").len(), 14);
    }
}
