//! Labels or fields of an object, in one allocation.

use std::sync::OnceLock;

use triomphe::ThinArc;

/// Names that this process has interned, in the order of their first use.
static INTERNED: [OnceLock<Box<str>>; 128] = [const { OnceLock::new() }; 128];

/// Indexed names and values, stored separately from the bytes of an object: one after the other, each preceded by its
/// length. A million objects have millions of them, so they are not allocated individually.
#[derive(Clone, Default)]
pub struct Pairs(Option<ThinArc<(), u8>>);

impl Pairs {
    /// Packs names and values.
    pub fn new<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Pairs {
        Pairs::pack(pairs, |_| None)
    }

    /// Like [`Pairs::new`], for names that many objects have and that are no secret: they stay in memory permanently.
    pub(crate) fn with_interned_names<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Pairs {
        Pairs::pack(pairs, |name| {
            INTERNED.iter().position(|slot| **slot.get_or_init(|| name.into()) == *name)
        })
    }

    fn pack<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>, intern: fn(&str) -> Option<usize>) -> Pairs {
        let mut packed = Vec::new();
        for (name, value) in pairs {
            match intern(name) {
                Some(index) => put_number(&mut packed, index * 2 + 1),
                None => put_text(&mut packed, name),
            }
            put_text(&mut packed, value);
        }
        Pairs((!packed.is_empty()).then(|| ThinArc::from_header_and_slice((), &packed)))
    }

    /// Returns names and values, in the order in which they were written.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter_bytes()
            .filter_map(|(name, value)| Some((str::from_utf8(name).ok()?, str::from_utf8(value).ok()?)))
    }

    /// Like [`Pairs::iter`], without the cost of checking UTF-8.
    pub(crate) fn iter_bytes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.0.as_ref().map_or(&[][..], |packed| &packed.slice);
        std::iter::from_fn(move || Some((take(&mut rest)?, take(&mut rest)?)))
    }

    /// Returns the value of a name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.iter_bytes().find(|(found, _)| *found == name.as_bytes())?;
        str::from_utf8(value).ok()
    }
}

impl PartialEq for Pairs {
    fn eq(&self, other: &Pairs) -> bool {
        self.iter_bytes().eq(other.iter_bytes())
    }
}

impl Eq for Pairs {}

impl std::fmt::Debug for Pairs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Numbers are encoded in groups of seven bits; only the last byte is below 128.
fn put_number(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// The length is doubled: odd numbers stand for interned names.
fn put_text(out: &mut Vec<u8>, text: &str) {
    put_number(out, text.len() * 2);
    out.extend_from_slice(text.as_bytes());
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        number |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    if number % 2 == 1 {
        return INTERNED[number / 2].get().map(|name| name.as_bytes());
    }
    let (text, after) = rest.split_at_checked(number / 2)?;
    *rest = after;
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_round_trip() {
        let long = "x".repeat(70_000);
        let all = [("app", "web"), ("", ""), ("long", long.as_str()), ("last", "ü")];
        let pairs = Pairs::new(all.into_iter());
        assert_eq!(pairs.iter().collect::<Vec<_>>(), all);
        assert_eq!(pairs.get("long"), Some(long.as_str()));
        assert_eq!(pairs.get("web"), None);
        assert_eq!(Pairs::new(std::iter::empty()), Pairs::default());
        assert_eq!(Pairs::default().iter().count(), 0);
    }

    #[test]
    fn names_are_interned_until_the_table_is_full() {
        let size = |pairs: &Pairs| pairs.0.as_ref().unwrap().slice.len();
        assert!(size(&Pairs::with_interned_names([("spec.nodeName", "a")].into_iter())) <= 4);
        let names: Vec<String> = (0..2 * INTERNED.len()).map(|n| format!("field-{n}")).collect();
        let all = || names.iter().map(|name| (name.as_str(), &name[6..]));
        let pairs = Pairs::with_interned_names(all());
        assert!(pairs.iter().eq(all()));
        assert_eq!(pairs, Pairs::new(all()));
        assert_eq!((pairs.get("field-100"), pairs.get("field-200")), (Some("100"), Some("200")));
    }
}
