//! The search in a node's logs on one thread, beside `grep` on the same files. The files are in the page cache.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use observe::logs::{Labels, NodeLogs, Query};

use super::Args;

const PODS: usize = 100;
/// Each matches one line of each pod, so that all files are read.
const PATTERNS: [&str; 5] =
    ["refused", "(?i)connection REFUSED", "timeout|refused|panic", "[0-9]+ failed: [a-z]+", "^level=error"];

pub fn run(args: &Args) -> Result<()> {
    let dir = tempfile::tempdir_in(&args.dir)?;
    let bytes = args.size(1_000_000_000, 1_000_000);
    let files = (0..PODS).map(|pod| write_log(dir.path(), pod, bytes / PODS)).collect::<Result<Vec<_>>>()?;
    let pods = (0..PODS).map(|uid| (uid.to_string(), Labels::new())).collect();
    let logs = NodeLogs { node: "node".to_owned(), base: dir.path().to_owned(), pods };
    println!(
        "\n| search in {} MB of logs | Trireme, s | grep, s | ratio |\n|---|---|---|---|",
        bytes / 1_000_000
    );
    for pattern in PATTERNS {
        let query = Query::parse([("pattern", pattern)]).map_err(anyhow::Error::msg)?;
        let began = Instant::now();
        let own = logs.search(&query).into_lines(true);
        let own_seconds = began.elapsed().as_secs_f64();
        let began = Instant::now();
        let (options, expression) =
            pattern.strip_prefix("(?i)").map_or(("-E", pattern), |rest| ("-Ei", rest));
        // In the files, a message begins after its time, stream and tag.
        let expression = &expression.replace('^', " F ");
        let peer =
            Command::new("grep").args([options, expression]).args(&files).env("LC_ALL", "C").output()?.stdout;
        let peer_seconds = began.elapsed().as_secs_f64();
        let found = [own, peer].map(|lines| String::from_utf8_lossy(&lines).lines().count());
        ensure!(found == [PODS; 2], "{pattern}: Trireme and grep have found {found:?} lines");
        let shown = pattern.replace('|', "\\|");
        println!("| `{shown}` | {own_seconds:.2} | {peer_seconds:.2} | {:.2}x |", own_seconds / peer_seconds);
    }
    Ok(())
}

fn write_log(base: &Path, pod: usize, bytes: usize) -> Result<PathBuf> {
    let dir = base.join(format!("default_web-{pod}_{pod}/web"));
    std::fs::create_dir_all(&dir)?;
    let mut file = BufWriter::new(std::fs::File::create(dir.join("0.log"))?);
    let mut written = 0;
    let mut number = 0_u64;
    while written < bytes {
        let (level, outcome) = if number == 0 {
            ("error", "failed: connection refused")
        } else {
            ("info", "served status=200 method=GET")
        };
        let id = number * 7919 % 100_003;
        let line = format!(
            "2026-01-01T00:00:00.{number:09}Z stdout F level={level} request {id} {outcome} path=/items/{number}\n"
        );
        file.write_all(line.as_bytes())?;
        (written, number) = (written + line.len(), number + 1);
    }
    file.flush()?;
    Ok(dir.join("0.log"))
}
