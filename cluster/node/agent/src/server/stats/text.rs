//! Prometheus text format.

use std::borrow::Cow;
use std::fmt::Write;

/// Text with metric families: a header, then its samples.
#[derive(Default)]
pub struct Text(String);

impl Text {
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a String cannot fail.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// `at`: time of the measurement, in milliseconds.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64, at: Option<i64>) {
        self.formatted_sample(name, &self::labels(labels), value, at);
    }

    /// Like [`Self::sample`], with the result of [`labels`].
    pub fn formatted_sample(&mut self, name: &str, labels: &str, value: f64, at: Option<i64>) {
        self.0.extend([name, labels]);
        let _ = write!(self.0, " {value}");
        if let Some(at) = at {
            let _ = write!(self.0, " {at}");
        }
        self.0.push('\n');
    }

    pub fn finish(self) -> Vec<u8> {
        self.0.into_bytes()
    }
}

/// Formats the labels of a sample.
pub fn labels(labels: &[(&str, &str)]) -> String {
    let mut text = String::with_capacity(labels.iter().map(|(key, value)| key.len() + value.len() + 5).sum());
    for (key, value) in labels {
        text.extend([if text.is_empty() { "{" } else { "," }, key, "=\"", &escaped(value), "\""]);
    }
    if !labels.is_empty() {
        text.push('}');
    }
    text
}

fn escaped(value: &str) -> Cow<'_, str> {
    if memchr::memchr3(b'\\', b'"', b'\n', value.as_bytes()).is_none() {
        return value.into();
    }
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_in_prometheus_text_format() {
        let mut text = Text::default();
        text.family("a_total", "counter", "All a.");
        text.sample("a_total", &[("x", "1\"2"), ("y", "")], 1.5, Some(12));
        text.sample("a_total", &[], 3.0, None);
        let expected =
            "# HELP a_total All a.\n# TYPE a_total counter\na_total{x=\"1\\\"2\",y=\"\"} 1.5 12\na_total 3\n";
        assert_eq!(String::from_utf8(text.finish()).unwrap(), expected);
    }
}
