//! Output of `trireme image`.

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use runtime::PullProgress;

use crate::support::image_api::Image;
use terminal::output::OutputFormat;

/// One progress bar per node; hidden if standard error is not a terminal.
pub struct ProgressBars {
    all: MultiProgress,
    bars: Vec<ProgressBar>,
}

impl ProgressBars {
    pub fn new<'a>(nodes: impl Iterator<Item = &'a str>) -> ProgressBars {
        let all = MultiProgress::new();
        let template = "  {prefix:<12} {bytes:>10} of {total_bytes:<10} {wide_bar} {bytes_per_sec} {msg}";
        let style = ProgressStyle::with_template(template).expect("valid template");
        let bar = |node: &str| ProgressBar::hidden().with_prefix(node.to_owned()).with_style(style.clone());
        ProgressBars { bars: nodes.map(bar).collect(), all }
    }

    pub fn update(&self, node: usize, progress: PullProgress) {
        let bar = &self.bars[node];
        if bar.length().is_none() && progress.layers > 0 {
            // Shown only from the first progress message on.
            self.all.add(bar.clone());
        }
        bar.set_length(progress.bytes);
        bar.set_position(progress.bytes_done);
        bar.set_message(format!("layer {}/{}", progress.layers_done, progress.layers));
    }

    pub fn clear(&self) {
        self.bars.iter().for_each(ProgressBar::finish_and_clear);
    }
}

/// Failed nodes by error message, so that a common error is shown once.
#[derive(Default)]
pub struct Failures(Vec<(String, Vec<String>)>);

impl Failures {
    pub fn add(&mut self, node: String, reason: String) {
        match self.0.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, nodes)) => nodes.push(node),
            None => self.0.push((reason, vec![node])),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Display for Failures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<String> =
            self.0.iter().map(|(reason, nodes)| format!("{}: {reason}", nodes.join(", "))).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// Formats an image as `NAMES (ID)`.
pub fn line(image: &Image) -> String {
    let names = image.names.join(", ");
    match (names.is_empty(), image.id.is_empty()) {
        (true, _) => short_id(&image.id),
        (false, true) => names,
        (false, false) => format!("{names} ({})", short_id(&image.id)),
    }
}

/// Returns a table of images by node.
pub fn table(rows: &[(String, Image)], format: OutputFormat) -> comfy_table::Table {
    let mut table = terminal::output::table(&["NODE", "IMAGE", "ID", "SIZE"]);
    for (node, image) in rows {
        let names = if image.names.is_empty() { "<none>".to_owned() } else { image.names.join(", ") };
        let size = format!("{:.1} MB", image.size as f64 / 1e6);
        let id = if format == OutputFormat::Wide { image.id.clone() } else { short_id(&image.id) };
        table.add_row([node.clone(), names, id, size]);
    }
    table
}

fn short_id(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(12).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_error_is_shown_once() {
        let mut failures = Failures::default();
        assert!(failures.is_empty());
        for (node, reason) in [("node-1", "disk full"), ("node-2", "not found"), ("node-3", "disk full")] {
            failures.add(node.to_owned(), reason.to_owned());
        }
        assert_eq!(failures.to_string(), "node-1, node-3: disk full\nnode-2: not found");
    }

    #[test]
    fn images_are_shown_with_their_names_and_id() {
        let image = |names: &[&str], id: &str| Image {
            names: names.iter().map(|n| (*n).to_owned()).collect(),
            id: id.to_owned(),
            size: 0,
        };
        let id = "sha256:0123456789abcdef";
        for (names, id, expected) in
            [(&["a", "b"][..], id, "a, b (0123456789ab)"), (&[], id, "0123456789ab"), (&["a"], "", "a")]
        {
            assert_eq!(line(&image(names, id)), expected);
        }
    }
}
