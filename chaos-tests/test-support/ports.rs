//! Ports on loopback for servers that tests and benchmarks start.
//!
//! A port from `bind` to port 0 is free only until the kernel hands it out again: to the next `bind`, or to an outgoing
//! connection. These ports are below that range, and each process reserves blocks of them for itself.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Above the fixed ports of tests; below the node ports and the kernel's ephemeral ports.
const PORTS: Range<u16> = 20_000..30_000;
const BLOCK_SIZE: u16 = 100;

/// Ports of the current block that have not been returned yet.
static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);

/// Returns an address on which nothing listens, and that no other call in any running process returns.
pub fn free_address() -> SocketAddr {
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let Some(port) = unused.next() else {
            *unused = reserve_block();
            continue;
        };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}

/// Reserves ports until this process exits, by binding an abstract socket that is named after the first of them.
fn reserve_block() -> Range<u16> {
    let reserve = |first: u16| {
        let name = UnixAddr::from_abstract_name(format!("trireme-test-ports-{first}")).ok()?;
        std::mem::forget(UnixDatagram::bind_addr(&name).ok()?);
        Some(first..first + BLOCK_SIZE)
    };
    PORTS.step_by(BLOCK_SIZE.into()).find_map(reserve).expect("other processes have reserved all ports")
}
