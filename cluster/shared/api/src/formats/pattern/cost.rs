//! Estimates the work of compiling a pattern from its syntax tree.

use regex_syntax::ast::{
    Ast, ClassBracketed, ClassPerl, ClassPerlKind, ClassSet, ClassSetItem, ClassUnicode, Flag, Flags,
    RepetitionKind, RepetitionRange,
};
use regex_syntax::hir::{Class, HirKind};

/// Number of Unicode code points.
pub(super) const CODE_POINTS: u64 = 0x11_0000;
/// Work for any pattern.
const BASE_WORK: u64 = 200;
/// Work for the automaton of a class with a large Unicode table, and for that of one with a few ranges beyond ASCII.
const TABLE_WORK: u64 = 1500;
const WIDE_WORK: u64 = 20;
/// Number of code points that are folded in one unit of work.
const FOLDED_PER_UNIT: u64 = 14;

#[derive(Default)]
pub(super) struct Cost {
    pub unicode_classes: usize,
    /// Upper bound of the code points that case folding visits, one at a time.
    pub folded: u64,
    /// Work for the automaton, in which repetitions are written out.
    automaton: u64,
}

impl Cost {
    /// Looks up at most `max_lookups` Unicode classes; further ones are only counted.
    pub fn estimate(text: &str, tree: &Ast, max_lookups: usize) -> Cost {
        let mut walk = Walk { text, max_lookups, ignores_case: false, cost: Cost::default() };
        walk.node(tree, 1);
        walk.cost
    }

    /// Returns the total, in units of about 0.1 us.
    pub fn work(&self) -> u64 {
        self.automaton.saturating_add(BASE_WORK + self.folded / FOLDED_PER_UNIT)
    }
}

/// Visits a tree in the order of its text. The parser limits its depth.
struct Walk<'t> {
    text: &'t str,
    max_lookups: usize,
    /// Set from the first flag `i` on, also where that is no longer in force.
    ignores_case: bool,
    cost: Cost,
}

impl Walk<'_> {
    /// `copies`: the number of times that the automaton contains the node.
    fn node(&mut self, node: &Ast, copies: u64) {
        self.add_work(1, copies);
        match node {
            Ast::Empty(_) | Ast::Literal(_) | Ast::Assertion(_) => {}
            Ast::Flags(set) => self.flags(&set.flags),
            Ast::Dot(_) => self.add_work(WIDE_WORK, copies),
            Ast::ClassUnicode(class) => _ = self.unicode(class, copies),
            Ast::ClassPerl(class) => _ = self.perl(class, copies),
            Ast::ClassBracketed(class) => _ = self.bracketed(class, copies),
            Ast::Repetition(repetition) => {
                let count = match repetition.op.kind {
                    RepetitionKind::Range(
                        RepetitionRange::Exactly(count)
                        | RepetitionRange::AtLeast(count)
                        | RepetitionRange::Bounded(_, count),
                    ) => count.max(1),
                    _ => 1,
                };
                self.node(&repetition.ast, copies.saturating_mul(count.into()));
            }
            Ast::Group(group) => {
                group.flags().into_iter().for_each(|flags| self.flags(flags));
                self.node(&group.ast, copies);
            }
            Ast::Alternation(all) => all.asts.iter().for_each(|part| self.node(part, copies)),
            Ast::Concat(all) => all.asts.iter().for_each(|part| self.node(part, copies)),
        }
    }

    fn flags(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    fn add_work(&mut self, work: u64, copies: u64) {
        self.cost.automaton = self.cost.automaton.saturating_add(work.saturating_mul(copies));
    }

    fn fold(&mut self, code_points: u64) {
        self.cost.folded += if self.ignores_case { code_points.min(CODE_POINTS) } else { 0 };
    }

    /// Returns an upper bound of the code points in a class, like the following methods. A class is folded before it is
    /// negated, and again as a part of each class around it.
    fn bracketed(&mut self, class: &ClassBracketed, copies: u64) -> u64 {
        let size = self.set(&class.kind, copies);
        self.fold(size);
        self.add_work(if class.negated { WIDE_WORK } else { 0 }, copies);
        if class.negated { CODE_POINTS } else { size }
    }

    fn set(&mut self, set: &ClassSet, copies: u64) -> u64 {
        match set {
            ClassSet::Item(item) => self.item(item, copies),
            ClassSet::BinaryOp(operation) => {
                let size = self.set(&operation.lhs, copies) + self.set(&operation.rhs, copies);
                self.fold(size);
                size
            }
        }
    }

    fn item(&mut self, item: &ClassSetItem, copies: u64) -> u64 {
        self.add_work(1, copies);
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => 1,
            ClassSetItem::Range(range) => u64::from(range.end.c).abs_diff(range.start.c.into()) + 1,
            ClassSetItem::Ascii(class) if class.negated => CODE_POINTS,
            ClassSetItem::Ascii(_) => 128,
            ClassSetItem::Unicode(class) => self.unicode(class, copies),
            ClassSetItem::Perl(class) => self.perl(class, copies),
            ClassSetItem::Bracketed(class) => self.bracketed(class, copies),
            ClassSetItem::Union(union) => union.items.iter().map(|item| self.item(item, copies)).sum(),
        }
    }

    fn perl(&mut self, class: &ClassPerl, copies: u64) -> u64 {
        let is_word = class.kind == ClassPerlKind::Word;
        self.cost.unicode_classes += usize::from(is_word);
        self.add_work(if is_word { TABLE_WORK } else { WIDE_WORK }, copies);
        match (class.negated, is_word) {
            (true, _) => CODE_POINTS,
            (false, true) => CODE_POINTS / 8,
            (false, false) => 1000,
        }
    }

    fn unicode(&mut self, class: &ClassUnicode, copies: u64) -> u64 {
        self.cost.unicode_classes += 1;
        self.add_work(TABLE_WORK, copies);
        if !self.ignores_case || self.cost.unicode_classes > self.max_lookups {
            return CODE_POINTS;
        }
        let parsed = regex_syntax::parse(&self.text[class.span.start.offset..class.span.end.offset]);
        let size = match parsed.as_ref().map(|parsed| parsed.kind()) {
            Ok(HirKind::Class(Class::Unicode(ranges))) => ranges.iter().map(|range| range.len() as u64).sum(),
            _ => CODE_POINTS,
        };
        self.fold(if class.is_negated() && size < CODE_POINTS { CODE_POINTS - size } else { size });
        size
    }
}
