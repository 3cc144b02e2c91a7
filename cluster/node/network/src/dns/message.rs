//! DNS messages in their wire format (RFC 1035). Pure.
//!
//! The data of records is opaque, except for the names in it, which can be compressed (RFC 3597). So every record reaches the
//! client as the upstream server has sent it, also one that a parser of its type would refuse or normalize.

use std::collections::BTreeMap;

use hickory_proto::op::{Header, HeaderCounts, Metadata, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};

const HEADER_BYTES: usize = 12;
/// Most messages and names are shorter.
const USUAL_BYTES: usize = 512;
const USUAL_NAME_BYTES: usize = 64;
const MAX_NAME_BYTES: usize = 255;
/// A longer chain of compression pointers is a loop.
const MAX_POINTERS: usize = 127;
/// Marks the first two bytes of a compression pointer. The other bits are its offset.
const POINTER: u16 = 0xc000;
/// The flag DO in the TTL of an OPT record.
const DNSSEC_OK: u32 = 0x8000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("the message is incomplete")]
    Incomplete,
    #[error("the message is malformed")]
    Malformed,
}

/// All names are in wire format, without compression.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    pub name: Vec<u8>,
    pub kind: RecordType,
    pub class: u16,
}

impl Question {
    /// Returns the question with its name in lower case. The length of a label is never a letter.
    pub fn to_lowercase(&self) -> Question {
        Question { name: self.name.to_ascii_lowercase(), ..*self }
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    pub name: Vec<u8>,
    pub kind: RecordType,
    pub class: u16,
    pub ttl: u32,
    pub data: Vec<u8>,
}

impl TryFrom<&hickory_proto::rr::Record> for Record {
    type Error = MessageError;

    fn try_from(record: &hickory_proto::rr::Record) -> Result<Record, MessageError> {
        let data = match &record.data {
            RData::A(address) => address.octets().to_vec(),
            RData::AAAA(address) => address.octets().to_vec(),
            _ => {
                return Reader { bytes: &record.to_bytes().map_err(|_| MessageError::Malformed)?, at: 0 }
                    .record();
            }
        };
        let (name, kind, class) = (wire_name(&record.name), record.record_type(), record.dns_class.into());
        Ok(Record { name, kind, class, ttl: record.ttl, data })
    }
}

/// Contents of the OPT record (RFC 6891), without the upper bits of the response code.
#[derive(Clone, Debug, Default)]
pub struct Edns {
    /// Size of the largest datagram that the sender accepts.
    pub payload: u16,
    pub version: u8,
    pub dnssec_ok: bool,
    pub options: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Message {
    pub metadata: Metadata,
    pub question: Option<Question>,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
    pub edns: Option<Edns>,
}

impl Message {
    pub fn new(metadata: Metadata) -> Message {
        let (answers, authorities, additionals) = Default::default();
        Message { metadata, question: None, answers, authorities, additionals, edns: None }
    }

    /// Decodes a message with at most one question. As in CoreDNS, it may end before the last entry that its header
    /// announces, or continue after it.
    pub fn decode(bytes: &[u8]) -> Result<Message, MessageError> {
        let Header { metadata, counts } = Header::from_bytes(bytes).map_err(|_| MessageError::Malformed)?;
        let mut message = Message::new(metadata);
        let mut reader = Reader { bytes, at: HEADER_BYTES };
        message.question = match counts.queries {
            _ if bytes.len() == HEADER_BYTES => None,
            0 => None,
            1 => Some(reader.question()?),
            _ => return Err(MessageError::Malformed),
        };
        message.answers = reader.records(counts.answers)?;
        message.authorities = reader.records(counts.authorities)?;
        message.additionals = reader.records(counts.additionals)?;
        if let Some(opt) = message.additionals.extract_if(.., |r| r.kind == RecordType::OPT).last() {
            let [high_code, version, ..] = opt.ttl.to_be_bytes();
            message.metadata.merge_response_code(high_code);
            let dnssec_ok = opt.ttl & DNSSEC_OK != 0;
            message.edns = Some(Edns { payload: opt.class, version, dnssec_ok, options: opt.data });
        }
        Ok(message)
    }

    /// Encodes the message in at most `limit` bytes, which must be 512 or more. If records are left out, it has the flag TC.
    pub fn encode(&self, limit: u16) -> Result<Vec<u8>, MessageError> {
        let opt = self.edns.as_ref().map(|edns| edns.to_record(self.metadata.response_code));
        let reserved = opt.as_ref().map_or(0, |opt| opt.name.len() + 10 + opt.data.len());
        let mut writer = Writer { bytes: Vec::with_capacity(USUAL_BYTES), names: BTreeMap::new() };
        writer.bytes.resize(HEADER_BYTES, 0);
        if let Some(question) = &self.question {
            writer.owner(&question.name, question.kind, question.class);
        }
        let mut metadata = self.metadata;
        let mut counts = [0; 3];
        let sections = [&self.answers, &self.authorities, &self.additionals].into_iter().enumerate();
        for (section, record) in sections.flat_map(|(at, all)| all.iter().map(move |record| (at, record))) {
            let before = writer.bytes.len();
            writer.record(record)?;
            if writer.bytes.len() + reserved > limit.into() {
                writer.bytes.truncate(before);
                metadata.truncation = true;
                break;
            }
            counts[section] += 1;
        }
        if let Some(opt) = &opt {
            writer.record(opt)?;
            counts[2] += 1;
        }
        let [answers, authorities, additionals] = counts;
        let counts =
            HeaderCounts { queries: self.question.is_some().into(), answers, authorities, additionals };
        let header = Header { metadata, counts }.to_bytes().map_err(|_| MessageError::Malformed)?;
        writer.bytes[..HEADER_BYTES].copy_from_slice(&header);
        Ok(writer.bytes)
    }

    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.answers.iter().chain(&self.authorities).chain(&self.additionals)
    }

    pub fn set_ttl(&mut self, seconds: u32) {
        for record in self.answers.iter_mut().chain(&mut self.authorities).chain(&mut self.additionals) {
            record.ttl = seconds;
        }
    }

    pub fn is_dnssec_ok(&self) -> bool {
        self.edns.as_ref().is_some_and(|edns| edns.dnssec_ok)
    }
}

impl Edns {
    fn to_record(&self, code: ResponseCode) -> Record {
        let flags = if self.dnssec_ok { DNSSEC_OK } else { 0 };
        let ttl = u32::from_be_bytes([code.high(), self.version, 0, 0]) | flags;
        Record { name: vec![0], kind: RecordType::OPT, class: self.payload, ttl, data: self.options.clone() }
    }
}

pub fn wire_name(name: &Name) -> Vec<u8> {
    let mut wire = Vec::with_capacity(name.len() + 1);
    for label in name.iter() {
        wire.push(label.len() as u8);
        wire.extend_from_slice(label);
    }
    wire.push(0);
    wire
}

/// Returns the offset of the first name in the data of a record, and the number of names there. These are the types whose
/// names some servers compress.
fn names_in(kind: RecordType, data: &[u8]) -> Result<(usize, usize), MessageError> {
    let after_string = |at: usize| data.get(at).map(|len| at + 1 + usize::from(*len));
    Ok(match u16::from(kind) {
        _ if data.is_empty() => (0, 0),
        // NS, MD, MF, CNAME, MB, MG, MR, PTR, NSAP-PTR, NXT, DNAME, NSEC
        2..=5 | 7..=9 | 12 | 23 | 30 | 39 | 47 => (0, 1),
        // SOA, MINFO, RP
        6 | 14 | 17 => (0, 2),
        // MX, AFSDB, RT, KX, SVCB, HTTPS, LP
        15 | 18 | 21 | 36 | 64 | 65 | 107 => (2, 1),
        // PX
        26 => (2, 2),
        // SRV
        33 => (6, 1),
        // SIG, RRSIG
        24 | 46 => (18, 1),
        // NAPTR
        35 => ((0..3).try_fold(4, |at, _| after_string(at)).ok_or(MessageError::Malformed)?, 1),
        _ => (0, 0),
    })
}

struct Reader<'m> {
    bytes: &'m [u8],
    at: usize,
}

impl<'m> Reader<'m> {
    fn take(&mut self, len: usize) -> Result<&'m [u8], MessageError> {
        let taken = self.bytes.get(self.at..self.at + len).ok_or(MessageError::Incomplete)?;
        self.at += len;
        Ok(taken)
    }

    fn u16(&mut self) -> Result<u16, MessageError> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn name(&mut self) -> Result<Vec<u8>, MessageError> {
        let mut name = Vec::with_capacity(USUAL_NAME_BYTES);
        let mut end = None;
        let mut pointers = 0;
        while name.len() < MAX_NAME_BYTES && pointers <= MAX_POINTERS {
            match *self.bytes.get(self.at).ok_or(MessageError::Incomplete)? {
                0 => {
                    name.push(0);
                    self.at = end.unwrap_or(self.at + 1);
                    return Ok(name);
                }
                len @ 1..64 => name.extend_from_slice(self.take(1 + usize::from(len))?),
                0xc0.. => {
                    let target = self.u16()? & !POINTER;
                    end.get_or_insert(self.at);
                    self.at = target.into();
                    pointers += 1;
                }
                _ => break,
            }
        }
        Err(MessageError::Malformed)
    }

    fn question(&mut self) -> Result<Question, MessageError> {
        Ok(Question { name: self.name()?, kind: self.u16()?.into(), class: self.u16()? })
    }

    fn records(&mut self, count: u16) -> Result<Vec<Record>, MessageError> {
        (0..count).map_while(|_| (self.at < self.bytes.len()).then(|| self.record())).collect()
    }

    fn record(&mut self) -> Result<Record, MessageError> {
        let Question { name, kind, class } = self.question()?;
        let ttl = u32::from(self.u16()?) << 16 | u32::from(self.u16()?);
        let len = usize::from(self.u16()?);
        let (offset, names) = names_in(kind, self.take(len)?)?;
        let mut inner = Reader { bytes: &self.bytes[..self.at], at: self.at - len };
        let data = inner.data(offset, names).map_err(|_| MessageError::Malformed)?;
        Ok(Record { name, kind, class, ttl, data })
    }

    /// Reads all remaining bytes, and expands the names among them.
    fn data(&mut self, offset: usize, names: usize) -> Result<Vec<u8>, MessageError> {
        let mut data = self.take(offset)?.to_vec();
        for _ in 0..names {
            data.append(&mut self.name()?);
        }
        data.extend_from_slice(&self.bytes[self.at..]);
        Ok(data)
    }
}

struct Writer<'m> {
    bytes: Vec<u8>,
    /// Offsets of the written names and of their parent domains.
    names: BTreeMap<&'m [u8], u16>,
}

impl<'m> Writer<'m> {
    /// Later names can point to this one, also without `may_compress`.
    fn name(&mut self, mut name: &'m [u8], may_compress: bool) {
        while let [len @ 1..=u8::MAX, ..] = name {
            if let Some(offset) = self.names.get(name).filter(|_| may_compress) {
                return self.bytes.extend_from_slice(&(POINTER | offset).to_be_bytes());
            }
            if self.bytes.len() <= usize::from(!POINTER) {
                self.names.insert(name, self.bytes.len() as u16);
            }
            let (label, parent) = name.split_at(1 + usize::from(*len));
            self.bytes.extend_from_slice(label);
            name = parent;
        }
        self.bytes.push(0);
    }

    fn owner(&mut self, name: &'m [u8], kind: RecordType, class: u16) {
        self.name(name, true);
        self.bytes.extend_from_slice(&u16::from(kind).to_be_bytes());
        self.bytes.extend_from_slice(&class.to_be_bytes());
    }

    fn record(&mut self, record: &'m Record) -> Result<(), MessageError> {
        self.owner(&record.name, record.kind, record.class);
        self.bytes.extend_from_slice(&record.ttl.to_be_bytes());
        self.bytes.extend_from_slice(&[0, 0]);
        let start = self.bytes.len();
        // Clients expand names only in the types of RFC 1035, whose last one is MX.
        let may_compress = u16::from(record.kind) <= RecordType::MX.into();
        let (offset, names) = names_in(record.kind, &record.data)?;
        let mut data = Reader { bytes: &record.data, at: 0 };
        self.bytes.extend_from_slice(data.take(offset)?);
        for _ in 0..names {
            let from = data.at;
            data.name()?;
            self.name(&record.data[from..data.at], may_compress);
        }
        self.bytes.extend_from_slice(&record.data[data.at..]);
        // Longer data exceeds every limit of a message.
        let len = (self.bytes.len() - start) as u16;
        self.bytes[start - 2..start].copy_from_slice(&len.to_be_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A response with a compressed MX record and an OPT record.
    const RESPONSE: &[u8] = b"\0\x07\x81\x80\0\x01\0\x01\0\0\0\x01\x01a\x03org\0\0\x0f\0\x01\
        \xc0\x0c\0\x0f\0\x01\0\0\0\x09\0\x07\0\x0a\x02mx\xc0\x0e\0\0\x29\x04\xd0\0\0\x80\0\0\0";

    #[test]
    fn names_are_expanded_and_compressed_again() {
        let message = Message::decode(RESPONSE).unwrap();
        assert_eq!(message.answers[0].data, b"\0\x0a\x02mx\x03org\0");
        assert_eq!(message.encode(512).unwrap(), RESPONSE);
    }

    #[test]
    fn a_loop_of_pointers_is_malformed() {
        let looping = [&RESPONSE[..HEADER_BYTES], b"\xc0\x0c\0\x01\0\x01"].concat();
        assert_eq!(Message::decode(&looping).unwrap_err(), MessageError::Malformed);
    }

    proptest! {
        #[test]
        fn a_damaged_message_is_refused_or_keeps_its_records(
            changes in prop::collection::vec((0..RESPONSE.len(), any::<u8>()), 1..4),
        ) {
            let mut bytes = RESPONSE.to_vec();
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            if let Ok(message) = Message::decode(&bytes) {
                let again = Message::decode(&message.encode(u16::MAX).unwrap()).unwrap();
                prop_assert_eq!(format!("{again:?}"), format!("{message:?}"));
            }
        }
    }
}
