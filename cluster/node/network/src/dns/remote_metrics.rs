//! Shows the metrics of the DNS process among those of the agent. The agent sends an empty datagram, and the process responds
//! with all values, which are counters and histograms.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::Registry;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Bucket, Counter, Histogram, LabelPair, Metric, MetricFamily, MetricType};
use rustix::net::{RecvFlags, SendFlags};
use serde::{Deserialize, Serialize};

/// Time after which a scrape gets the previous values. It blocks a thread of the agent meanwhile.
const TIMEOUT: Duration = Duration::from_millis(250);
/// Default limit of a datagram. The values take about 300 bytes for each upstream server and response code.
const MAX_BYTES: usize = 208 << 10;

#[derive(Serialize, Deserialize)]
struct Family {
    name: String,
    help: String,
    samples: Vec<(Vec<(String, String)>, Value)>,
}

#[derive(Serialize, Deserialize)]
enum Value {
    Counter(f64),
    Histogram { count: u64, sum: f64, buckets: Vec<(f64, u64)> },
}

/// Responds to the requests of the agent.
pub async fn serve(socket: tokio::net::UnixDatagram, registry: Registry) {
    while socket.recv(&mut [0]).await.is_ok() {
        let families: Vec<Family> = registry.gather().iter().map(encode).collect();
        let send = async { socket.send(&serde_json::to_vec(&families)?).await };
        if let Err(error) = send.await {
            tracing::debug!(%error, "cluster DNS: cannot send the metrics to the agent");
        }
    }
}

/// Collector for the agent's registry. Clones share their state.
#[derive(Clone, Default)]
pub struct RemoteMetrics(Arc<Mutex<Remote>>);

#[derive(Default)]
struct Remote {
    socket: Option<UnixDatagram>,
    last: Vec<Family>,
}

impl RemoteMetrics {
    /// Uses the socket of a new process.
    pub fn connect(&self, socket: UnixDatagram) -> io::Result<()> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        self.0.lock().socket = Some(socket);
        Ok(())
    }
}

impl Collector for RemoteMetrics {
    fn desc(&self) -> Vec<&Desc> {
        Vec::new()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let mut remote = self.0.lock();
        match remote.socket.as_ref().map(request) {
            Some(Ok(families)) => remote.last = families,
            Some(Err(error)) => {
                tracing::warn!(%error, "no metrics from the cluster DNS, showing the previous ones")
            }
            None => {}
        }
        remote.last.iter().map(decode).collect()
    }
}

fn request(socket: &UnixDatagram) -> io::Result<Vec<Family>> {
    let mut buffer = vec![0; MAX_BYTES];
    // Responses that came too late.
    while rustix::net::recv(socket, &mut buffer[..], RecvFlags::DONTWAIT).is_ok() {}
    rustix::net::send(socket, &[], SendFlags::DONTWAIT)?;
    let len = socket.recv(&mut buffer)?;
    Ok(serde_json::from_slice(&buffer[..len])?)
}

fn encode(family: &MetricFamily) -> Family {
    let sample = |metric: &Metric| {
        let labels =
            metric.get_label().iter().map(|label| (label.name().to_owned(), label.value().to_owned()));
        let value = if family.get_field_type() == MetricType::HISTOGRAM {
            let histogram = metric.get_histogram();
            let buckets =
                histogram.get_bucket().iter().map(|b| (b.upper_bound(), b.cumulative_count())).collect();
            Value::Histogram { count: histogram.get_sample_count(), sum: histogram.get_sample_sum(), buckets }
        } else {
            Value::Counter(metric.get_counter().get_value())
        };
        (labels.collect(), value)
    };
    let samples = family.get_metric().iter().map(sample).collect();
    Family { name: family.name().to_owned(), help: family.help().to_owned(), samples }
}

fn decode(family: &Family) -> MetricFamily {
    let mut decoded = MetricFamily::default();
    decoded.set_name(family.name.clone());
    decoded.set_help(family.help.clone());
    let is_histogram = matches!(family.samples.first(), Some((_, Value::Histogram { .. })));
    decoded.set_field_type(if is_histogram { MetricType::HISTOGRAM } else { MetricType::COUNTER });
    decoded.set_metric(family.samples.iter().map(|(labels, value)| decode_sample(labels, value)).collect());
    decoded
}

fn decode_sample(labels: &[(String, String)], value: &Value) -> Metric {
    let label = |(name, value): &(String, String)| {
        let mut label = LabelPair::default();
        label.set_name(name.clone());
        label.set_value(value.clone());
        label
    };
    let bucket = |&(bound, count): &(f64, u64)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(count);
        bucket
    };
    let mut metric = Metric::from_label(labels.iter().map(label).collect());
    match value {
        Value::Counter(value) => {
            let mut counter = Counter::default();
            counter.set_value(*value);
            metric.set_counter(counter);
        }
        Value::Histogram { count, sum, buckets } => {
            let mut histogram = Histogram::default();
            histogram.set_sample_count(*count);
            histogram.set_sample_sum(*sum);
            histogram.set_bucket(buckets.iter().map(bucket).collect());
            metric.set_histogram(histogram);
        }
    }
    metric
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::ResponseCode;

    use super::*;
    use crate::metrics::DnsMetrics;

    #[test]
    fn all_metrics_of_the_process_keep_their_text() {
        let registry = Registry::new();
        let metrics = DnsMetrics::register(&registry).unwrap();
        let duration = Duration::from_millis(250);
        metrics.observe(true, hickory_proto::rr::RecordType::A, ResponseCode::NoError, duration);
        metrics.observe_upstream("192.0.2.1:53".parse().unwrap(), None, duration);
        let sent = serde_json::to_vec(&registry.gather().iter().map(encode).collect::<Vec<_>>()).unwrap();
        let received: Vec<_> =
            serde_json::from_slice::<Vec<Family>>(&sent).unwrap().iter().map(decode).collect();
        let text = |families| prometheus::TextEncoder::new().encode_to_string(families).unwrap();
        assert_eq!(text(&received), text(&registry.gather()));
    }
}
