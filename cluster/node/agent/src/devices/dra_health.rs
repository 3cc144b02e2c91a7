//! Health of devices as DRA drivers report it. A report is valid until it times out, or until its stream ends.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use grpc::{Code, RpcError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::messages::{DeviceHealth, DeviceIdentifier, NodeWatchResourcesResponse};

const WATCH: &str = "/v1alpha1.DRAResourceHealth/NodeWatchResources";
/// Delay before a stream that has ended is opened again.
const RETRY: Duration = Duration::from_secs(5);
/// Validity of a report in seconds: without a timeout from the driver, and at most.
const DEFAULT_TIMEOUT_S: u64 = 30;
const MAX_TIMEOUT_S: u64 = 365 * 24 * 3600;
/// Size limit of the API for messages, in bytes.
const MAX_MESSAGE: usize = 1024;

/// Latest report about a device.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// `Healthy`, `Unhealthy` or `Unknown`.
    pub health: &'static str,
    pub message: Option<String>,
    pub expires: Instant,
    /// Number of the stream that it came from. During a rolling update, a driver has two.
    stream: u64,
}

/// Reports by driver and device.
pub type Reports = BTreeMap<(String, DeviceIdentifier), Report>;

#[derive(Default)]
pub struct DraHealth {
    pub reports: watch::Sender<Reports>,
    streams: AtomicU64,
}

impl DraHealth {
    /// Records the reports of a driver. Returns only if the driver has no health service.
    pub async fn follow(&self, driver: &str, endpoint: &Path) {
        loop {
            match self.watch(driver, endpoint).await {
                Err(error) if error.code == Code::Unimplemented => return,
                Err(error) => tracing::debug!(driver, %error, "health stream of a DRA driver failed"),
                Ok(()) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn watch(&self, driver: &str, endpoint: &Path) -> Result<(), RpcError> {
        let client = grpc::Client::new(endpoint);
        let mut responses = client.stream::<NodeWatchResourcesResponse>(WATCH, ()).await?;
        let stream = Stream { reports: &self.reports, number: self.streams.fetch_add(1, Ordering::Relaxed) };
        while let Some(response) = responses.next().await {
            let devices = response?.devices;
            self.reports
                .send_modify(|reports| record(reports, driver, stream.number, devices, Instant::now()));
        }
        Ok(())
    }

    /// Removes reports when they time out. Never returns.
    pub async fn expire(&self) {
        let mut changes = self.reports.subscribe();
        loop {
            let next = changes.borrow_and_update().values().map(|report| report.expires).min();
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    self.reports.send_modify(|reports| reports.retain(|_, report| report.expires > Instant::now()));
                }
            }
        }
    }
}

/// Removes the reports of a stream when it is dropped.
struct Stream<'a> {
    reports: &'a watch::Sender<Reports>,
    number: u64,
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        self.reports.send_modify(|reports| reports.retain(|_, report| report.stream != self.number));
    }
}

/// Adds the devices of one response. Earlier reports about other devices remain.
fn record(reports: &mut Reports, driver: &str, stream: u64, devices: Vec<DeviceHealth>, now: Instant) {
    for DeviceHealth { device, health, health_check_timeout_seconds, mut message } in devices {
        let health = match health {
            1 => "Healthy",
            2 => "Unhealthy",
            _ => "Unknown",
        };
        if message.len() > MAX_MESSAGE {
            message.truncate(message.floor_char_boundary(MAX_MESSAGE - "...".len()));
            message.push_str("...");
        }
        let timeout_s = u64::try_from(health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
        let expires = now + Duration::from_secs(timeout_s.unwrap_or(DEFAULT_TIMEOUT_S).min(MAX_TIMEOUT_S));
        let report =
            Report { health, message: Some(message).filter(|text| !text.is_empty()), expires, stream };
        reports.insert((driver.to_owned(), device.unwrap_or_default()), report);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(name: &str, timeout_s: i64, message: String) -> DeviceHealth {
        let device = Some(DeviceIdentifier { pool_name: "p".into(), device_name: name.into() });
        DeviceHealth { device, health: 2, health_check_timeout_seconds: timeout_s, message }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_time_out() {
        let health = DraHealth::default();
        let start = Instant::now();
        let devices = [("a", 5), ("b", 0), ("c", -1), ("d", i64::MAX)];
        let devices = devices.map(|(name, timeout_s)| device(name, timeout_s, String::new()));
        health.reports.send_modify(|reports| record(reports, "d", 0, devices.into(), start));
        let mut reports = health.reports.subscribe();
        for (left, after_s) in [(3, 5), (1, 30)] {
            tokio::select! {
                () = health.expire() => unreachable!(),
                _ = reports.wait_for(|reports| reports.len() <= left) => {}
            }
            assert_eq!((reports.borrow().len(), start.elapsed().as_secs()), (left, after_s));
        }
    }

    #[test]
    fn long_messages_are_cut_between_characters() {
        let mut reports = Reports::new();
        record(&mut reports, "d", 0, vec![device("a", 0, "é".repeat(600))], Instant::now());
        assert_eq!(reports.pop_first().unwrap().1.message, Some("é".repeat(510) + "..."));
    }
}
