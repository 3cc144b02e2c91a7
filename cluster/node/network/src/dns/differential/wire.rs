//! The wire format as a client reads it. It shares no code with the product.

pub const QR: u16 = 0x8000;
pub const NOTIFY: u16 = 4 << 11;
pub const AA: u16 = 0x400;
pub const TC: u16 = 0x200;
pub const RD: u16 = 0x100;
pub const RA: u16 = 0x80;
pub const AD: u16 = 0x20;
pub const CD: u16 = 0x10;
pub const CODE: u16 = 0xf;
/// In the TTL of the OPT record.
pub const DO: u32 = 0x8000;

pub const FORMERR: u16 = 1;
pub const SERVFAIL: u16 = 2;
pub const NXDOMAIN: u16 = 3;
pub const NOTIMP: u16 = 4;
pub const REFUSED: u16 = 5;

pub const OPT: u16 = 41;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    pub name: Vec<u8>,
    pub kind: u16,
    pub class: u16,
    pub ttl: u32,
    pub data: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    pub id: u16,
    pub flags: u16,
    /// Name, type and class; empty without a question.
    pub question: Vec<u8>,
    pub sections: [Vec<Record>; 3],
    pub opt: Option<Record>,
}

pub fn number(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

pub fn numbers(values: &[u16]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_be_bytes()).collect()
}

/// Returns a label or a character string.
pub fn counted(text: &[u8]) -> Vec<u8> {
    [&[text.len() as u8], text].concat()
}

/// Returns the expanded name at `at`, and the offset after it.
fn name(bytes: &[u8], at: usize) -> (Vec<u8>, usize) {
    match usize::from(bytes[at]) {
        0 => (vec![0], at + 1),
        0xc0.. => (name(bytes, usize::from(number(bytes, at) & 0x3fff)).0, at + 2),
        len => {
            let (parent, end) = name(bytes, at + 1 + len);
            ([&bytes[at..=at + len], &parent].concat(), end)
        }
    }
}

/// Returns the record at `at`, and the offset after it. Its names are in lower case.
fn record(bytes: &[u8], at: usize) -> (Record, usize) {
    let (owner, at) = name(bytes, at);
    let [kind, class, high, low, len] = [0, 2, 4, 6, 8].map(|field| number(bytes, at + field));
    let end = at + 10 + usize::from(len);
    let (offset, names) = match kind {
        _ if len == 0 => (0, 0),
        2 | 5 | 12 | 39 => (0, 1),
        6 | 17 => (0, 2),
        15 => (2, 1),
        33 => (6, 1),
        35 => (11, 1),
        _ => (0, 0),
    };
    let mut next = at + 10 + offset;
    let mut data = bytes[at + 10..next].to_vec();
    for _ in 0..names {
        let (expanded, after) = name(bytes, next);
        data.extend(expanded.to_ascii_lowercase());
        next = after;
    }
    data.extend(&bytes[next..end]);
    let ttl = u32::from(high) << 16 | u32::from(low);
    (Record { name: owner.to_ascii_lowercase(), kind, class, ttl, data }, end)
}

impl Packet {
    /// Panics if the message is malformed.
    pub fn parse(bytes: &[u8]) -> Packet {
        let mut packet = Packet { id: number(bytes, 0), flags: number(bytes, 2), ..Packet::default() };
        let mut at = 12;
        if number(bytes, 4) > 0 {
            at = name(bytes, at).1 + 4;
            packet.question = bytes[12..at].to_vec();
        }
        for (section, count) in packet.sections.iter_mut().zip([6, 8, 10]) {
            for _ in 0..number(bytes, count) {
                let (record, end) = record(bytes, at);
                at = end;
                if record.kind == OPT { packet.opt = Some(record) } else { section.push(record) }
            }
        }
        packet
    }

    /// Writes names as they are: with the compression pointers that they contain.
    pub fn to_bytes(&self) -> Vec<u8> {
        let [answers, authorities, additionals] = self.sections.each_ref().map(|all| all.len() as u16);
        let additionals = additionals + u16::from(self.opt.is_some());
        let questions = u16::from(!self.question.is_empty());
        let mut bytes = numbers(&[self.id, self.flags, questions, answers, authorities, additionals]);
        bytes.extend(&self.question);
        for Record { name, kind, class, ttl, data } in self.sections.iter().flatten().chain(&self.opt) {
            let fields = numbers(&[*kind, *class, (ttl >> 16) as u16, *ttl as u16, data.len() as u16]);
            bytes.extend([name, &fields, data].into_iter().flatten());
        }
        bytes
    }

    pub fn has(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    pub fn has_do(&self) -> bool {
        self.opt.as_ref().is_some_and(|opt| opt.ttl & DO != 0)
    }

    /// Returns the size of the largest datagram that the sender accepts.
    pub fn udp_limit(&self) -> usize {
        self.opt.as_ref().map_or(0, |opt| opt.class).max(512).into()
    }
}
