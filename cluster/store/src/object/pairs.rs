//! Labels or fields of an object, in one allocation.

use triomphe::ThinArc;

/// Indexed names and values, stored separately from the bytes of an object: one after the other, each preceded by its
/// length. A million objects have millions of them, so they are not allocated individually.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Pairs(Option<ThinArc<(), u8>>);

impl Pairs {
    /// Packs names and values.
    pub fn new<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Pairs {
        let mut packed = Vec::new();
        for (name, value) in pairs {
            put(&mut packed, name);
            put(&mut packed, value);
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

impl std::fmt::Debug for Pairs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Lengths are encoded in groups of seven bits; only the last byte is below 128.
fn put(out: &mut Vec<u8>, text: &str) {
    let mut len = text.len();
    while len >= 0x80 {
        out.push(len as u8 | 0x80);
        len >>= 7;
    }
    out.push(len as u8);
    out.extend_from_slice(text.as_bytes());
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (mut len, mut shift) = (0, 0);
    loop {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        len |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    let (text, after) = rest.split_at_checked(len)?;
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
}
