//! Open TCP connections of clients to a pod.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

/// States in `/proc/net/tcp` in which a client may await a response: ESTABLISHED, SYN_RECV and CLOSE_WAIT.
const OPEN_STATES: [&str; 3] = ["01", "03", "08"];

/// Returns whether the network namespace of a process has a connection from another address to one of these ports.
pub fn has_clients(pid: u32, ports: &[u16]) -> io::Result<bool> {
    for table in ["tcp", "tcp6"] {
        let file = match File::open(format!("/proc/{pid}/net/{table}")) {
            // The process has ended, or the kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        for line in BufReader::new(file).lines() {
            if port_with_client(&line?).is_some_and(|port| ports.contains(&port)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the local port of a line, if it is an open connection. Those between the pod's containers do not count.
fn port_with_client(line: &str) -> Option<u16> {
    let mut fields = line.split_whitespace().skip(1);
    let ((address, port), (peer, _)) = (fields.next()?.split_once(':')?, fields.next()?.split_once(':')?);
    let is_open = OPEN_STATES.contains(&fields.next()?) && address != peer;
    u16::from_str_radix(port, 16).ok().filter(|_| is_open)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_open_connections_from_other_addresses_count() {
        for (line, expected) in [
            ("  sl  local_address rem_address   st tx_queue", None),
            ("   0: 00000000:1F90 00000000:0000 0A 00000000:00000000", None),
            ("   1: 0500F40A:1F90 0100F40A:D2F0 01 00000000:00000000", Some(8080)),
            ("   2: 0500F40A:1F90 0100F40A:D2F1 03 00000000:00000000", Some(8080)),
            ("   3: 0500F40A:1F90 0100F40A:D2F2 06 00000000:00000000", None),
            ("   4: 0100007F:1F90 0100007F:D2F3 01 00000000:00000000", None),
        ] {
            assert_eq!(port_with_client(line), expected, "{line}");
        }
    }

    #[test]
    fn a_client_counts_until_the_server_has_closed_its_connection() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let address = listener.local_addr().unwrap();
        let is_used = || has_clients(std::process::id(), &[address.port()]).unwrap();
        let until = |expected| {
            test_support::wait::until("the table", || {
                test_support::wait::check(is_used(), |is| *is == expected)
            })
        };
        until(false);
        let _client = TcpStream::connect(address).unwrap();
        until(true);
        drop(listener.accept().unwrap());
        until(false);
    }
}
