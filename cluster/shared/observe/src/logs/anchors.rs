//! Rewrites the anchors of a pattern, which refer to the text of a line, for a search in a block of whole records.

use std::convert::Infallible;

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{self, AssertionKind, Ast, Span};

/// The tag of a record ends with a space. With the flag `R`, a carriage return also starts a line.
const BEFORE_TEXT: &str = r"[\x20\r]";
const LINE_END: &str = "(?:(?m-R:$)|(?mR:$))";

/// Returns a pattern that matches in each record whose text `pattern` matches, and perhaps in others; `None` if `pattern` does so.
pub(super) fn for_records(pattern: &str) -> Option<String> {
    let tree = Parser::new().parse(pattern).ok()?;
    let Ok(anchors) = ast::visit(&tree, Anchors(Vec::new()));
    let mut rewritten = pattern.to_owned();
    for (span, is_start) in anchors.iter().rev() {
        let start = if begins_with(&tree, span) { BEFORE_TEXT } else { "(?:)" };
        rewritten.replace_range(span.start.offset..span.end.offset, if *is_start { start } else { LINE_END });
    }
    (!anchors.is_empty()).then_some(rewritten)
}

/// Returns whether the assertion at `span` is first in its alternative, and not repeated.
fn begins_with(tree: &Ast, span: &Span) -> bool {
    match tree {
        Ast::Assertion(assertion) => assertion.span == *span,
        Ast::Group(group) => begins_with(&group.ast, span),
        Ast::Alternation(alternation) => alternation.asts.iter().any(|one| begins_with(one, span)),
        Ast::Concat(concat) => concat
            .asts
            .iter()
            .find(|part| !matches!(part, Ast::Flags(_)))
            .is_some_and(|first| begins_with(first, span)),
        _ => false,
    }
}

/// The anchors of a pattern in their order, each with whether it is that of a start.
struct Anchors(Vec<(Span, bool)>);

impl ast::Visitor for Anchors {
    type Output = Vec<(Span, bool)>;
    type Err = Infallible;

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Infallible> {
        if let Ast::Assertion(assertion) = tree {
            match assertion.kind {
                AssertionKind::StartLine | AssertionKind::StartText => self.0.push((assertion.span, true)),
                AssertionKind::EndLine | AssertionKind::EndText => self.0.push((assertion.span, false)),
                _ => {}
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Self::Output, Infallible> {
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use regex::RegexBuilder;

    use super::*;

    #[test]
    fn each_matching_text_is_found_in_its_record() {
        let parts = [
            "", "^", "$", r"\A", r"\z", "^{2}", "(^|,)", "a", "[^a]", r"\b", "|", "(?i-m)", "(?x)", "(?R)",
            "(?:^a)*",
        ];
        let compile = |pattern: &str| RegexBuilder::new(pattern).multi_line(true).build().unwrap();
        for number in (0..parts.len().pow(3)).step_by(7) {
            let pattern = String::from_iter([1, 15, 225].map(|place| parts[number / place % parts.len()]));
            let (of_text, of_records) =
                (compile(&pattern), compile(&for_records(&pattern).unwrap_or(pattern.clone())));
            for text in
                ["", "a", "A", ",a", "ba", "b\ra", "a\r"].into_iter().filter(|text| of_text.is_match(text))
            {
                assert!(of_records.is_match(&format!("Z stdout F {text}\nZ")), "{pattern} in {text:?}");
            }
        }
        assert_eq!(for_records("(?i)^error"), Some(format!("(?i){BEFORE_TEXT}error")));
        assert_eq!(for_records(r"[^a]\^"), None);
    }
}
