//! The upstream server: a validating resolver with the habit of each case.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::case::{Case, Content, Habit, QUESTION, SIGNATURE};
use super::wire::*;

#[derive(Clone)]
pub struct Mock {
    pub address: SocketAddr,
    /// Queries by seed.
    received: Arc<Mutex<HashMap<u64, Vec<Packet>>>>,
}

impl Mock {
    pub async fn start() -> Mock {
        let address = test_support::ports::free_address();
        let udp = UdpSocket::bind(address).await.unwrap();
        let tcp = TcpListener::bind(address).await.unwrap();
        let mock = Mock { address, received: Arc::default() };
        tokio::spawn(mock.clone().serve_udp(udp));
        let accepting = mock.clone();
        tokio::spawn(async move {
            loop {
                tokio::spawn(accepting.clone().serve_tcp(tcp.accept().await.unwrap().0));
            }
        });
        mock
    }

    pub fn received(&self, case: &Case) -> Vec<Packet> {
        self.received.lock().get(&case.seed).cloned().unwrap_or_default()
    }

    async fn serve_udp(self, socket: UdpSocket) {
        let mut buffer = [0; 1024];
        loop {
            let (len, client) = socket.recv_from(&mut buffer).await.unwrap();
            for datagram in self.messages(&buffer[..len], false) {
                socket.send_to(&datagram, client).await.unwrap();
            }
        }
    }

    async fn serve_tcp(self, mut stream: TcpStream) -> std::io::Result<()> {
        loop {
            let mut query = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut query).await?;
            let Some(response) = self.messages(&query, true).pop() else { return Ok(()) };
            stream.write_all(&[numbers(&[response.len() as u16]), response].concat()).await?;
        }
    }

    fn messages(&self, query: &[u8], is_tcp: bool) -> Vec<Vec<u8>> {
        let query = Packet::parse(query);
        let seed = str::from_utf8(&query.question[2..=query.question[0].into()]).unwrap().parse().unwrap();
        let case = Case::new(seed);
        let is_first = self.received(&case).is_empty();
        self.received.lock().entry(seed).or_default().push(query.clone());
        let mut response = response(&case, &query);
        let mut bytes = response.to_bytes();
        // dnsmasq damages larger datagrams.
        let limit = if case.habit == Habit::IgnoresSize { 4096 } else { query.udp_limit() };
        if !is_tcp && bytes.len() > limit {
            response.flags |= TC;
            if case.habit != Habit::CutsInsideRecord {
                response.sections = Default::default();
            }
            bytes = response.to_bytes();
            bytes.truncate(limit);
        }
        match case.habit {
            Habit::Silent => vec![],
            Habit::LosesFirstQuery if is_first && !is_tcp => vec![],
            Habit::AppendsBytes if bytes.len() < 500 => vec![[bytes, vec![0; 5]].concat()],
            Habit::SendsStrayDatagrams => {
                let stray = Packet { id: !query.id, flags: QR | NXDOMAIN, ..query.clone() };
                vec![numbers(&[query.id]), stray.to_bytes(), bytes]
            }
            _ => vec![bytes],
        }
    }
}

fn response(case: &Case, query: &Packet) -> Packet {
    let mut response =
        Packet { flags: QR | case.flags | (query.flags & (NOTIFY | RD | CD)), ..query.clone() };
    if let Some(opt) = &mut response.opt {
        *opt = Record { class: 4096, ttl: opt.ttl & DO, data: vec![], ..opt.clone() };
    }
    let content = match case.habit {
        Habit::LacksEdns if response.opt.take().is_some() => Content::Bare(FORMERR),
        Habit::FailsValidation if !query.has(CD) => Content::Bare(SERVFAIL),
        Habit::NeedsRd if !query.has(RD) => Content::Bare(REFUSED),
        Habit::OmitsQuestion => Content::Bare(REFUSED),
        _ => case.content,
    };
    let name_end = query.question.len() - 4;
    match case.habit {
        Habit::LowersQuestion => response.question[..name_end].make_ascii_lowercase(),
        Habit::ChangesQuestion => response.question[1] = b'x',
        Habit::OmitsQuestion => response.question.clear(),
        _ => {}
    }
    if let Content::Bare(code) = content {
        response.flags |= code;
        return response;
    }
    response.flags |= if content == Content::NxDomain { NXDOMAIN } else { 0 };
    // RFC 6840, section 5.8.
    response.flags |= if case.is_signed && (query.has(AD) || query.has_do()) { AD } else { 0 };
    response.sections = sections(case, query);
    response
}

fn sections(case: &Case, query: &Packet) -> [Vec<Record>; 3] {
    let class = if number(&query.question, query.question.len() - 2) == 3 { 3 } else { 1 };
    // The first record repeats the name, and the others point there: to an offset that changes with compression.
    let repeated = numbers(&[0xc000 + 12 + query.question.len() as u16]);
    let host = [b"\x04Host", &repeated[..]].concat();
    let record = |name: &[u8], kind, data: &[u8]| {
        let data = data.split(|byte| *byte == b'@').collect::<Vec<_>>().join(&host[..]);
        Record { name: name.to_vec(), kind, class, ttl: case.ttl, data }
    };
    let records = |owner: &[u8]| {
        let mut all = vec![record(owner, case.kind, case.data); case.count.into()];
        all.iter_mut().zip(0..).filter(|_| case.kind == 1).for_each(|(address, n)| address.data[3] = n);
        all
    };
    let mut sections = match case.content {
        Content::Alias if case.kind != 5 => {
            let alias = Record { ttl: case.ttl + 100, ..record(QUESTION, 5, b"@") };
            [[vec![alias], records(&host)].concat(), vec![], vec![]]
        }
        Content::Records if case.count == 2 => {
            [records(QUESTION), vec![record(QUESTION, 2, b"@")], vec![record(&host, 1, b"\xc0\0\x02\x35")]]
        }
        Content::Records | Content::Alias => [records(QUESTION), vec![], vec![]],
        _ => [vec![], vec![record(QUESTION, 6, &[&b"@@"[..], &[1; 20]].concat())], vec![]],
    };
    let first = sections.iter_mut().find(|section| !section.is_empty()).unwrap();
    first[0].name.clone_from(&case.name);
    if case.is_signed && query.has_do() {
        first.push(record(QUESTION, 46, SIGNATURE));
    }
    sections
}
