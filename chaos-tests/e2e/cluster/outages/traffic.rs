//! An established connection from a node to a Service, in use all the time.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::support::local::Cluster;

/// Time between two requests.
const PAUSE: Duration = Duration::from_millis(250);
/// A connection without an answer for this long is lost.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP connection that carries one request after the other.
pub struct Connection {
    stop: Arc<AtomicBool>,
    worker: JoinHandle<usize>,
}

impl Connection {
    /// Connects from the network of `node` to port 80 of `address`. A lost connection is counted and opened again.
    pub fn open(cluster: &Cluster, node: &str, address: &str) -> Connection {
        let namespace = std::fs::File::open(cluster.netns(node)).expect("the node has a network");
        let stop = Arc::new(AtomicBool::new(false));
        let address = format!("{address}:80");
        let asked = stop.clone();
        let worker = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("the thread enters the node's network");
            let mut lost = 0;
            while !asked.load(Ordering::Relaxed) {
                lost += usize::from(converse(&address, &asked).is_err());
            }
            lost
        });
        Connection { stop, worker }
    }

    /// Ends it; returns how many connections were lost.
    pub fn close(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.worker.join().expect("the client does not panic")
    }
}

/// Sends requests over one connection until asked to stop.
fn converse(address: &str, stop: &AtomicBool) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut answers = BufReader::new(stream.try_clone()?);
    while !stop.load(Ordering::Relaxed) {
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: web\r\n\r\n")?;
        read_answer(&mut answers)?;
        std::thread::park_timeout(PAUSE);
    }
    Ok(())
}

fn read_answer(answers: &mut impl BufRead) -> std::io::Result<()> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        if answers.read_line(&mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        match line.trim_end().split_once(": ") {
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.parse().map_err(std::io::Error::other)?;
            }
            None if line.trim_end().is_empty() => break,
            _ => {}
        }
    }
    std::io::copy(&mut answers.take(length), &mut std::io::sink()).map(drop)
}
