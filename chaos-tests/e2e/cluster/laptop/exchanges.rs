//! The judge of the egress relay: a node must see what a program of the host sees, in a seeded mix of exchanges.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_support::wait::TIMEOUT;

use super::world::{ECHO, GREETING, RESET, SERVER, in_namespace};

/// The laptop has a route of the type `unreachable` to this address.
pub const UNREACHABLE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// The laptop's router drops the packets for this address.
const SILENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const CLOSED: u16 = 1;
const THREADS: u64 = 4;
const EXCHANGES: usize = 40;

#[derive(Clone, Copy, Debug)]
enum Exchange {
    /// Sends so many bytes and closes its own direction, while it reads to the end.
    Stream(SocketAddr, usize),
    /// Waits briefly for a connection that never comes about.
    Silence,
    Datagram(SocketAddr, usize),
    /// Passes three datagrams to the kernel as one (GSO), as QUIC does.
    Segments,
}

/// Compares the exchanges in the namespace `node` with those in the caller's.
pub fn compare(node: &File) {
    let base: u64 = std::env::var("FUZZ_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    thread::scope(|scope| {
        for seed in base..base + THREADS {
            scope.spawn(move || {
                for exchange in generate(seed) {
                    let on_node = in_namespace(node, || outcome(exchange));
                    assert_eq!(on_node, outcome(exchange), "seed {seed}: {exchange:?}");
                }
            });
        }
    });
    let ping =
        || Command::new(test_support::debian::busybox()).args(["ping", "-c1", &SERVER.to_string()]).output();
    assert!(in_namespace(node, ping).expect("busybox runs").status.success());
}

fn generate(seed: u64) -> Vec<Exchange> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut next = || {
        let size = |random: &mut StdRng, bits: u32| {
            let limit = 2_usize << random.random_range(0..bits);
            random.random_range(0..limit)
        };
        match random.random_range(0..12) {
            0 => Exchange::Stream((SERVER, CLOSED).into(), 1),
            1 => Exchange::Stream((UNREACHABLE, ECHO).into(), 1),
            2 => Exchange::Stream((SERVER, GREETING).into(), 0),
            3 => Exchange::Stream((SERVER, RESET).into(), 1),
            4 => Exchange::Silence,
            5 => Exchange::Segments,
            6 => Exchange::Datagram((SERVER, CLOSED).into(), 1),
            7..=8 => Exchange::Datagram((SERVER, ECHO).into(), size(&mut random, 14)),
            _ => Exchange::Stream((SERVER, ECHO).into(), size(&mut random, 22)),
        }
    };
    (0..EXCHANGES).map(|_| next()).collect()
}

/// Returns the step that has failed and its error, or the length and a sum of the bytes that have arrived.
fn outcome(exchange: Exchange) -> String {
    let received = match exchange {
        Exchange::Stream(address, size) => match TcpStream::connect_timeout(&address, TIMEOUT) {
            Ok(stream) => talk(&stream, size),
            Err(error) => return format!("connect: {}", error.kind()),
        },
        Exchange::Silence => {
            TcpStream::connect_timeout(&(SILENT, ECHO).into(), Duration::from_millis(30)).map(|_| vec![])
        }
        Exchange::Datagram(address, size) => datagrams(address, size, None),
        Exchange::Segments => datagrams((SERVER, ECHO).into(), 2500, Some(1000)),
    };
    let sum = |bytes: &[u8]| {
        bytes.iter().fold(0_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()))
    };
    received.map_or_else(
        |error| error.kind().to_string(),
        |bytes| format!("{} bytes, sum {}", bytes.len(), sum(&bytes)),
    )
}

fn content(size: usize) -> Vec<u8> {
    (0..size).map(|index| (index % 251) as u8).collect()
}

fn talk(mut stream: &TcpStream, size: usize) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    thread::scope(|scope| {
        let mut sending = stream;
        scope.spawn(move || {
            sending.write_all(&content(size)).and_then(|()| sending.shutdown(Shutdown::Write))
        });
        let mut received = Vec::new();
        stream.read_to_end(&mut received).map(|_| received)
    })
}

/// Returns the echoed datagrams, each after its length.
fn datagrams(address: SocketAddr, size: usize, segment: Option<i32>) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(address)?;
    if let Some(bytes) = segment {
        // SAFETY: the value has the given length and outlives the call.
        let result = unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_UDP,
                libc::UDP_SEGMENT,
                (&raw const bytes).cast(),
                4,
            )
        };
        assert_eq!(result, 0);
    }
    socket.send(&content(size))?;
    let (mut received, mut total) = (Vec::new(), 0);
    while received.is_empty() || total < size {
        let mut buffer = vec![0; 1 << 16];
        let length = socket.recv(&mut buffer)?;
        received.extend([&length.to_be_bytes(), &buffer[..length]].concat());
        total += length;
    }
    Ok(received)
}
