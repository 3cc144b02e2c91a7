//! Costs and result sizes of the functions of CEL and of Kubernetes' libraries (Kubernetes' published cost model).
//! Sizes are in characters, items or entries.
//!
//! Functions that are not listed cost one call, and their results are as large as their first argument.

use kube_cel::cel::common::ast::{Expr, LiteralValue};

use super::{Argument, Estimate, Size, TRAVERSAL, traverse};
use crate::cel::types::Type;

/// Cost per character of a regular expression.
const REGEX: f64 = 0.25;
/// Maximum length of a named format's regular expression.
const FORMAT: u64 = 128;
/// Maximum length of a `lists.range`.
const MAX_RANGE: u64 = 10_000;
/// Length of an IP address, in bytes.
const ADDRESS: u64 = 16;
/// Size of results whose size is irrelevant: a number, an address, a quantity, a part of a URL.
const SMALL: u64 = 32;

/// Result size and cost of a call, without the cost of its arguments.
type Call = (Size, u64);

/// Estimates a namespaced function such as `sets.contains`. `spent` is the cost of its arguments.
pub(super) fn namespaced(
    namespace: &str,
    name: &str,
    args: &[Argument<'_>],
    spent: u64,
) -> Result<Estimate, String> {
    let size = args.first().map_or(0, |arg| arg.size.max);
    let second = args.get(1).map_or(0, |arg| arg.size.max);
    let (size, cost) = match (namespace, name) {
        ("optional", "of" | "ofNonZeroValue") => {
            let content = args.first().map_or_else(Size::unlimited, |arg| arg.size.clone());
            (content.optional(), 1)
        }
        ("optional", "unwrap") => (Size::new(size), traverse(size, TRAVERSAL)),
        ("optional", _) => (Size::empty(), 1),
        ("sets", "equivalent") => (Size::new(1), size.saturating_mul(second).saturating_mul(2)),
        ("sets", _) => (Size::new(1), size.saturating_mul(second)),
        ("ip", _) => (Size::new(1), traverse(size, 2.0 * TRAVERSAL)),
        ("lists", "range") => {
            let length = range_length(args)?;
            (Size::of_items(length, Size::new(1)), length)
        }
        ("jsonpatch" | "strings", _) => (Size::new(size.saturating_mul(2)), traverse(size, TRAVERSAL)),
        _ => (Size::new(SMALL), 1),
    };
    Ok(Estimate { size, cost: spent.saturating_add(cost.max(1)) })
}

/// Returns the maximum length of a `lists.range`, whose argument must be a constant.
fn range_length(args: &[Argument<'_>]) -> Result<u64, String> {
    let is_small = |number: i64| u64::try_from(number).is_ok_and(|number| number <= MAX_RANGE);
    match args.first().map(|arg| &arg.expression.expr) {
        Some(Expr::Literal(LiteralValue::Int(number))) if is_small(*number.inner()) => Ok(MAX_RANGE),
        _ => Err(format!("the argument of lists.range must be a constant from 0 to {MAX_RANGE}")),
    }
}

/// Estimates a function or method. `spent` is the cost of its arguments; the first argument of a method is its target.
pub(super) fn function(name: &str, is_method: bool, args: &[Argument<'_>], spent: u64) -> Estimate {
    let size = args.first().map_or(1, |arg| arg.size.max);
    let whole = traverse(size, TRAVERSAL);
    let known = if is_method { method(name, args, whole) } else { conversion(name, size, whole) };
    let known = known.or_else(|| library(name, is_method, args, whole));
    let (size, cost) = known.unwrap_or((Size::new(size), 1));
    Estimate { size, cost: spent.saturating_add(cost.max(1)) }
}

fn conversion(name: &str, size: u64, whole: u64) -> Option<Call> {
    Some(match name {
        "size" | "int" | "uint" | "double" | "bool" | "timestamp" | "duration" | "type" => (Size::new(1), 1),
        "string" => (Size::new(size.max(SMALL)), whole),
        "bytes" => (Size::new(size.saturating_mul(4)), whole),
        _ => return None,
    })
}

/// Methods of strings and lists.
fn method(name: &str, args: &[Argument<'_>], whole: u64) -> Option<Call> {
    let target = args.first()?;
    let size = target.size.max;
    let second = args.get(1).map_or(1, |arg| arg.size.max);
    let regex = || {
        let text = traverse(size.saturating_add(1), TRAVERSAL);
        text.saturating_mul(traverse(second, REGEX))
    };
    Some(match name {
        "size" => (Size::new(1), 1),
        "startsWith" | "endsWith" => (Size::new(1), traverse(second, TRAVERSAL)),
        "matches" => (Size::new(1), regex()),
        "contains" => (Size::new(1), whole.saturating_mul(traverse(second, TRAVERSAL))),
        "find" => (Size::new(size), regex()),
        "findAll" => (Size::of_items(size, Size::new(size)), regex()),
        "indexOf" | "lastIndexOf" | "isSorted" => (Size::new(1), each_item(target)),
        "sum" | "max" | "min" => (target.size.item(), each_item(target)),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => (Size::new(size), whole),
        "charAt" => (Size::new(1), 1),
        "replace" => (Size::new(replaced(args)), whole.saturating_mul(2)),
        "split" => (Size::of_items(parts(args, size), Size::new(size)), whole.saturating_mul(2)),
        "join" => {
            let separators = if args.len() > 1 { second.saturating_mul(size.saturating_sub(1)) } else { 0 };
            let joined = size.saturating_mul(target.size.item().max).saturating_add(separators);
            (Size::new(joined), traverse(joined, TRAVERSAL))
        }
        _ => return None,
    })
}

/// Functions for URLs, IP addresses, quantities, semantic versions, formats and the authorizer.
fn library(name: &str, is_method: bool, args: &[Argument<'_>], whole: u64) -> Option<Call> {
    // A string that is compared with an address is parsed first.
    let parsed = args.get(1).filter(|arg| matches!(arg.kind, Type::String));
    let parsed = parsed.map_or(0, |arg| traverse(arg.size.max, TRAVERSAL));
    let compared = traverse(2 * ADDRESS, TRAVERSAL);
    Some(match name {
        "isIP" | "isCIDR" | "isQuantity" | "isSemver" => (Size::new(1), whole),
        // Kubernetes defines no cost for it.
        "isURL" => (Size::new(1), 1),
        "ip" if is_method => (Size::new(SMALL), 1),
        "ip" | "cidr" | "quantity" | "semver" => (Size::new(SMALL), whole),
        "url" => (Size::new(args.first()?.size.max), whole),
        "masked" | "asApproximateFloat" | "add" | "sub" => (Size::new(SMALL), 1),
        "family"
        | "prefixLength"
        | "sign"
        | "asInteger"
        | "compareTo"
        | "major"
        | "minor"
        | "patch"
        | "isUnspecified"
        | "isLoopback"
        | "isLinkLocalMulticast"
        | "isLinkLocalUnicast"
        | "isGlobalUnicast"
        | "isInteger"
        | "isGreaterThan"
        | "isLessThan"
        | "allowed"
        | "errored" => (Size::new(1), 1),
        "containsIP" => (Size::new(1), compared.saturating_add(parsed)),
        "containsCIDR" => {
            let masked = traverse(ADDRESS, TRAVERSAL) + 1;
            (Size::new(1), compared.saturating_add(masked).saturating_add(parsed))
        }
        "validate" => {
            let problems = Size::of_items(SMALL, Size::new(SMALL));
            let text = args.get(1).map_or(0, |arg| arg.size.max);
            (problems.optional(), traverse(traverse(text, TRAVERSAL), FORMAT as f64 * REGEX))
        }
        // Allows two of them in one expression.
        "check" => (Size::new(SMALL), 350_000),
        _ => return None,
    })
}

/// Returns the cost of traversing all items of a list, or all characters of a string.
fn each_item(target: &Argument<'_>) -> u64 {
    let size = target.size.max;
    match &target.kind {
        Type::List(item) if matches!(**item, Type::String | Type::Bytes) => {
            size.saturating_mul(traverse(target.size.item().max, TRAVERSAL).saturating_add(1))
        }
        Type::List(_) => size,
        _ => traverse(size, TRAVERSAL),
    }
}

/// Returns the maximum length after `replace`: the shortest possible match is replaced as often as possible.
fn replaced(args: &[Argument<'_>]) -> u64 {
    let length = |at: usize| args.get(at).map_or(0, |arg| arg.size.max);
    let text = length(0);
    let new = length(2);
    // A match that is not a constant may be empty.
    let shortest = match args.get(1).map(|arg| &arg.expression.expr) {
        Some(Expr::Literal(LiteralValue::String(text))) => text.inner().chars().count() as u64,
        _ => 0,
    };
    match shortest {
        0 => text.saturating_add(1).saturating_mul(new).saturating_add(text),
        shortest if new <= shortest => text,
        shortest => text.div_ceil(shortest).saturating_mul(new),
    }
}

/// Returns the maximum number of parts that `split` returns.
fn parts(args: &[Argument<'_>], size: u64) -> u64 {
    match args.get(2).map(|arg| &arg.expression.expr) {
        Some(Expr::Literal(LiteralValue::Int(limit))) => u64::try_from(*limit.inner()).unwrap_or(size),
        _ => size,
    }
}
