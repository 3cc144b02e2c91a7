//! The access log: JSON lines on standard output. A slow reader never delays requests.

use parking_lot::{Condvar, Mutex};
use prometheus::IntCounter;
use serde::Serialize;
use std::{io::Write, net::IpAddr, sync::Arc, time::Duration};

/// Further lines are dropped while this many bytes wait.
const BUFFER_BYTES: usize = 4 << 20;
/// Lines are collected for this long, and written together.
const BATCH: Duration = Duration::from_millis(20);

/// A request, or a connection that does not carry HTTP.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Line<'a> {
    pub time: jiff::Timestamp,
    pub client: IpAddr,
    pub host: &'a str,
    #[serde(flatten)]
    pub request: Option<RequestLine<'a>>,
    pub bytes_sent: u64,
    pub duration_ms: f64,
    pub route: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<&'a str>,
}

#[derive(Serialize)]
pub struct RequestLine<'a> {
    pub method: &'a str,
    /// Without the query, which often contains credentials.
    pub path: &'a str,
    pub status: u16,
}

#[derive(Clone)]
pub struct AccessLog {
    waiting: Arc<(Mutex<Vec<u8>>, Condvar)>,
    dropped: IntCounter,
}

impl AccessLog {
    pub fn start(dropped: IntCounter) -> Self {
        let log = Self { waiting: Arc::default(), dropped };
        let writer = log.clone();
        std::thread::spawn(move || {
            loop {
                let (lines, added) = &*writer.waiting;
                added.wait_while(&mut lines.lock(), |lines| lines.is_empty());
                std::thread::sleep(BATCH);
                writer.flush();
            }
        });
        log
    }

    pub fn write(&self, line: &Line<'_>) {
        let mut text = Vec::with_capacity(384);
        let is_encoded = serde_json::to_writer(&mut text, line).is_ok();
        text.push(b'\n');
        let (lines, added) = &*self.waiting;
        let mut lines = lines.lock();
        if !is_encoded || lines.len() > BUFFER_BYTES {
            return self.dropped.inc();
        }
        lines.extend(text);
        added.notify_one();
    }

    pub fn flush(&self) {
        let mut output = std::io::stdout().lock();
        let lines = std::mem::take(&mut *self.waiting.0.lock());
        if output.write_all(&lines).is_err() {
            self.dropped.inc_by(lines.iter().map(|byte| u64::from(*byte == b'\n')).sum());
        }
    }
}

pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
