//! Finds the user of a program that has connected to the registry, in the kernel's tables of TCP sockets.
//!
//! The tables have the IDs of the user namespace in which they were opened, and in that of a cluster without root, root looks like
//! any other user. So the command opens them before it enters the namespace, and the balancer inherits them.

use std::fs::File;
use std::io::{Read, Seek};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::{Mutex, OnceLock, PoisonError};

use anyhow::{Context, Result};

/// Variable with the permitted user and the file descriptors of the tables, separated by spaces.
const VARIABLE: &str = "TRIREME_REGISTRY_CLIENTS";
/// A table that changes while it is read can lack a line.
const ATTEMPTS: usize = 3;

/// The clients that may use the registry: root, for Docker's engine, and the cluster's user.
pub struct Clients {
    user: u32,
    tables: Mutex<Vec<File>>,
}

/// Returns the clients as seen from the user namespace of the first call.
pub fn of_first_namespace() -> &'static Clients {
    static FIRST: OnceLock<Clients> = OnceLock::new();
    FIRST.get_or_init(|| {
        // A kernel without IPv6 lacks the second table. Without any, all clients are refused.
        let tables = ["tcp", "tcp6"]
            .iter()
            .filter_map(|name| File::open(format!("/proc/thread-self/net/{name}")).ok());
        let user = host::caller::sudo_user().map_or(rustix::process::geteuid().as_raw(), |user| user.uid);
        Clients { user, tables: Mutex::new(tables.collect()) }
    })
}

/// Descriptors of the tables that the processes inherit which start while this value exists.
pub struct InheritedTables(Vec<OwnedFd>);

impl InheritedTables {
    pub fn new() -> Result<Self> {
        let tables = of_first_namespace().tables.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Self(
            tables
                .iter()
                .map(rustix::io::dup)
                .collect::<Result<_, _>>()
                .context("pass on the socket tables")?,
        ))
    }

    pub fn variable(&self) -> (&'static str, String) {
        let descriptors: String = self.0.iter().map(|table| format!(" {}", table.as_raw_fd())).collect();
        (VARIABLE, format!("{}{descriptors}", of_first_namespace().user))
    }
}

/// Returns the clients that `trireme local up` has passed to this process, else those of its own namespace.
pub fn inherited() -> &'static Clients {
    static INHERITED: OnceLock<Option<Clients>> = OnceLock::new();
    let parse = || {
        let text = std::env::var(VARIABLE).ok()?;
        let (user, descriptors) = text.split_once(' ')?;
        // SAFETY: the parent has left these descriptors open for this purpose, and they are taken only once.
        let open = |word: &str| word.parse().ok().map(|number| unsafe { File::from_raw_fd(number) });
        Some(Clients {
            user: user.parse().ok()?,
            tables: Mutex::new(descriptors.split(' ').filter_map(open).collect()),
        })
    };
    INHERITED.get_or_init(parse).as_ref().unwrap_or_else(of_first_namespace)
}

impl Clients {
    /// Returns whether the connection from `client` to `server` is that of a permitted user. Blocking.
    pub fn allows(&self, client: SocketAddr, server: SocketAddr) -> bool {
        let tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let search = |mut table: &File| {
            let mut text = String::new();
            table.rewind().and_then(|()| table.read_to_string(&mut text)).ok()?;
            text.lines().find_map(|line| owner(line, client, server))
        };
        (0..ATTEMPTS)
            .find_map(|_| tables.iter().find_map(search))
            .is_some_and(|user| user == 0 || user == self.user)
    }
}

/// Returns the user in a line of a table (proc_net(5)), if it is that of the client's socket.
fn owner(line: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..] else { return None };
    // A closed socket has no inode, and may show the user 0.
    let is_wanted = address(local)? == client && address(remote)? == server && inode != "0";
    is_wanted.then(|| user.parse().ok())?
}

fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let words = hex::decode(ip).ok()?;
    let bytes =
        Vec::from_iter(words.as_chunks().0.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()));
    let ip = <[u8; 4]>::try_from(&bytes[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    Some(SocketAddr::new(ip.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}
