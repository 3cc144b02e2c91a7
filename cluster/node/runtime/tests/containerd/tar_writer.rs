//! Writes tar streams byte by byte, in the dialects of real writers.

use super::dice::Dice;

#[derive(Clone, Default)]
pub struct Entry {
    pub path: String,
    /// Type flag of the header.
    pub kind: u8,
    pub mode: i64,
    pub owner: (i64, i64),
    pub mtime: i64,
    pub link: String,
    pub data: Vec<u8>,
    /// Further records of a pax header.
    pub records: Vec<(&'static str, Vec<u8>)>,
}

impl Entry {
    pub fn new(kind: u8, path: &str, data: &[u8]) -> Entry {
        Entry { path: path.into(), kind, mode: 0o644, data: data.into(), ..Entry::default() }
    }
}

/// The habits of one writer.
pub struct Dialect {
    format: &'static str,
    prefix: &'static str,
    numbers: &'static str,
    end: &'static str,
    oddity: &'static str,
}

const ODDITIES: [&str; 9] = [
    "",
    "",
    "signed checksums",
    "sizes of directories and links",
    "file types in modes",
    "type flag NUL",
    "empty pax values",
    "global pax header",
    "ustar without a version",
];

impl Dialect {
    pub const PLAIN: Dialect = Dialect { format: "pax", prefix: "", numbers: "", end: "", oddity: "" };

    pub fn new(dice: &mut Dice) -> Dialect {
        Dialect {
            format: dice.one_of(&["pax", "pax", "GNU tar"]),
            prefix: dice.pick(&["", "", "", "./", "./", "/", ".//", "../", "x/../"]),
            numbers: dice.one_of(&["", "", "", "numbers with spaces", "blank zeros", "base 256"]),
            end: dice.one_of(&[
                "",
                "",
                "records of 10 KiB",
                "no end marker",
                "one end block",
                "no last padding",
            ]),
            oddity: dice.one_of(&ODDITIES),
        }
    }

    pub fn write(&self, entries: &[Entry]) -> Vec<u8> {
        let mut out = Vec::new();
        if self.oddity == "global pax header" {
            self.append(&mut out, &Entry::new(b'g', "pax_global_header", &record("comment", b"a commit")));
        }
        entries.iter().for_each(|entry| self.append_with_extensions(&mut out, entry.clone()));
        let padded = out.len().next_multiple_of(512);
        let length = match self.end {
            "records of 10 KiB" => (padded + 1024).next_multiple_of(10240),
            "no end marker" => padded,
            "one end block" => padded + 512,
            "no last padding" if !entries.is_empty() => out.len(),
            _ => padded + 1024,
        };
        out.resize(length, 0);
        out
    }

    fn append_with_extensions(&self, out: &mut Vec<u8>, mut entry: Entry) {
        entry.path = format!("{}{}{}", self.prefix, entry.path, if entry.kind == b'5' { "/" } else { "" });
        if entry.kind == b'1' {
            entry.link.insert_str(0, self.prefix);
        }
        let mut records = entry.records.clone();
        for (kind, key, text) in [(b'L', "path", &entry.path), (b'K', "linkpath", &entry.link)] {
            if text.len() <= 100 || (kind == b'L' && self.split(text).is_some()) {
                continue;
            }
            match self.format {
                "pax" => records.push((key, text.clone().into())),
                _ => self.append(out, &Entry::new(kind, "././@LongLink", format!("{text}\0").as_bytes())),
            }
        }
        for (key, value) in
            [("uid", &mut entry.owner.0), ("gid", &mut entry.owner.1), ("mtime", &mut entry.mtime)]
        {
            if self.format == "pax" && (*value < 0 || (key != "mtime" && *value >= 1 << 21)) {
                records.push((key, std::mem::take(value).to_string().into()));
            }
        }
        if self.oddity == "empty pax values" {
            records.splice(..0, ["path", "uid", "size", "mtime"].map(|key| (key, Vec::new())));
        }
        if !records.is_empty() {
            let data: Vec<u8> = records.iter().flat_map(|(key, value)| record(key, value)).collect();
            self.append(out, &Entry::new(b'x', "PaxHeaders.0/entry", &data));
        }
        self.append(out, &entry);
    }

    /// Splits a long path into the prefix and the name of a ustar header.
    fn split<'p>(&self, path: &'p str) -> Option<(&'p str, &'p str)> {
        let fits = |(prefix, name): &(&str, &str)| prefix.len() <= 155 && (1..=100).contains(&name.len());
        path.rsplit_once('/').filter(|parts| self.format == "pax" && path.len() > 100 && fits(parts))
    }

    fn append(&self, out: &mut Vec<u8>, entry: &Entry) {
        let mut block = [0; 512];
        let mut put = |at: usize, width: usize, bytes: &[u8]| {
            let length = width.min(bytes.len());
            block[at..at + length].copy_from_slice(&bytes[..length]);
        };
        let (prefix, name) = self.split(&entry.path).unwrap_or(("", &entry.path));
        let (mut mode, mut size, mut kind) = (entry.mode, entry.data.len() as i64, entry.kind);
        let mut magic = if self.format == "pax" { b"ustar\x0000" } else { b"ustar  \0" };
        match (self.oddity, kind) {
            ("file types in modes", b'0') => mode |= 0o100_000,
            ("sizes of directories and links", b'1' | b'2' | b'5') => size = 4096,
            ("type flag NUL", b'0' | b'5') => kind = 0,
            ("ustar without a version", _) if self.format == "pax" => magic = b"ustar\0\0\0",
            _ => {}
        }
        let device = if matches!(kind, b'3' | b'4') { 7 } else { 0 };
        let (uid, gid) = entry.owner;
        let numbers = [(100, 8, mode), (108, 8, uid), (116, 8, gid), (124, 12, size), (136, 12, entry.mtime)];
        for (at, width, value) in numbers.into_iter().chain([(329, 8, device), (337, 8, device)]) {
            put(at, width, &self.number(value, width));
        }
        put(0, 100, name.as_bytes());
        put(148, 9, &[&b"        "[..], &[kind]].concat());
        put(157, 100, entry.link.as_bytes());
        put(257, 8, magic);
        put(345, 155, prefix.as_bytes());
        let value = |byte: &u8| {
            if self.oddity == "signed checksums" { i64::from(*byte as i8) } else { i64::from(*byte) }
        };
        let sum: i64 = block.iter().map(value).sum();
        let sum = if sum < 0 { block.iter().map(|byte| i64::from(*byte)).sum() } else { sum };
        block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        out.resize(out.len().next_multiple_of(512), 0);
        out.extend(block.iter().chain(&entry.data));
    }

    fn number(&self, value: i64, width: usize) -> Vec<u8> {
        let digits = width - 1;
        if self.numbers == "base 256" || value < 0 || value >> (3 * digits) > 0 {
            let mut bytes = i128::from(value).to_be_bytes()[16 - width..].to_vec();
            bytes[0] |= 0x80;
            return bytes;
        }
        match self.numbers {
            "blank zeros" if value == 0 => Vec::new(),
            "numbers with spaces" => format!("{value:digits$o} ").into(),
            _ => format!("{value:0digits$o}").into(),
        }
    }
}

fn record(key: &str, value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + 3;
    let length = (rest..).find(|n| n.to_string().len() + rest == *n).expect("a length");
    [format!("{length} {key}=").as_bytes(), value, b"\n"].concat()
}
