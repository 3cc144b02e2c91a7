//! The connections of the copy. A seccomp filter, which needs no privileges, refuses outgoing ones.
//!
//! The copy has the addresses of real nodes, pods and webhooks. The filter keeps it from them, whichever part of the server tries.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog};

/// Lets `connect` fail with "Network is unreachable" in this thread, and in the threads and processes that it starts from now on.
pub fn forbid() -> io::Result<()> {
    let instruction =
        |code: u32, skipped_if_false, k| sock_filter { code: code as u16, jt: 0, jf: skipped_if_false, k };
    let mut instructions = [
        // The data of a system call begins with its number.
        instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        instruction(BPF_JMP | BPF_JEQ | BPF_K, 1, libc::SYS_connect as u32),
        instruction(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::ENETUNREACH as u32),
        instruction(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: the kernel copies the program, which is valid during the call.
    match unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns whether a client is connected to a port of this machine.
pub fn has_client(port: u16) -> bool {
    const ESTABLISHED: &str = "01";
    let local_port = format!(":{port:04X}");
    std::fs::read_to_string("/proc/self/net/tcp").unwrap_or_default().lines().any(|socket| {
        matches!(socket.split_whitespace().collect::<Vec<_>>()[..], [_, local, _, ESTABLISHED, ..] if local.ends_with(&local_port))
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::thread::spawn;

    use super::*;

    #[test]
    fn later_threads_cannot_connect_but_earlier_ones_can() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let confined = spawn(move || {
            forbid().unwrap();
            spawn(move || TcpStream::connect(address)).join().unwrap()
        });
        assert_eq!(confined.join().unwrap().unwrap_err().kind(), io::ErrorKind::NetworkUnreachable);
        assert!(!has_client(address.port()));
        let _client = TcpStream::connect(address).unwrap();
        let _accepted = listener.accept().unwrap();
        assert!(has_client(address.port()));
    }
}
