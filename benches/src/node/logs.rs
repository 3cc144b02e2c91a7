//! Log throughput of a container that writes as fast as it can. Checks that no line is lost.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use runtime::{ContainerSpec, LogLimits};

use super::Args;
use super::container_runtime::{RuntimeSandbox, file, spec};
use super::table::{self, Table};
use crate::measure::median;

/// Text of each line, after its number.
const TEXT: &str = "GET /api/v1/namespaces/default/pods/web-0 200 3 ms \"curl/8.5.0\" 10.244.1.17";
/// Maximum number of bytes that the log format adds to a line.
const LINE_OVERHEAD: u64 = 64;

pub async fn run(args: &Args, program: &Path, table: &mut Table) -> Result<()> {
    let (lines, times) = args.size((5_000_000, 5), (50_000, 1));
    let pod = RuntimeSandbox::new(&args.dir, program).await?;
    let output = pod.dir.path().join("said");
    let bytes = write_lines(&output, lines)?;
    println!("\n{lines} lines from one container, {:.0} MB, {times} times", bytes as f64 / 1e6);
    let limits = LogLimits::default();
    // Rotate as usual, but keep all files, so that every line can be checked.
    let files = (bytes + lines * LINE_OVERHEAD) / limits.max_bytes + 2;
    let limits = LogLimits { max_files: u32::try_from(files)?, ..limits };
    let mut rates = Vec::new();
    for n in 0..times {
        let log = pod.dir.path().join(format!("logs/{n}/0.log"));
        let cat = ContainerSpec {
            mounts: vec![file(&output, "/said")],
            log_path: log.clone(),
            log_limits: limits,
            ..spec("cat", &["/bin/cat", "/said"])
        };
        let [_, _, took, _] = pod.run(cat).await?;
        rates.push(bytes as f64 / took.as_secs_f64() / 1e6);
        compare(&log, &output).context("the log differs from the container's output")?;
        std::fs::remove_dir_all(log.parent().context("log directory")?)?;
    }
    let shown: Vec<String> = rates.iter().map(|rate| format!("{rate:.0}")).collect();
    println!("  {} MB/s; all lines complete and in order", shown.join(", "));
    table.add(&table::LOGS, median(rates));
    Ok(())
}

/// Writes numbered lines to a file. Returns its size in bytes.
fn write_lines(path: &Path, lines: u64) -> Result<u64> {
    let mut file = BufWriter::new(File::create(path)?);
    for n in 0..lines {
        writeln!(file, "{n:09} {TEXT}")?;
    }
    Ok(file.into_inner()?.metadata()?.len())
}

/// Checks that the rotated log files together contain exactly the lines of `output`.
fn compare(log: &Path, output: &Path) -> Result<()> {
    let mut output = BufReader::new(File::open(output)?);
    let mut expected = Vec::new();
    let mut line = Vec::new();
    let mut count = 0_u64;
    let older = (1..).map(|n| log.with_extension(format!("log.{n}"))).take_while(|path| path.exists());
    let files: Vec<_> = std::iter::once(log.to_path_buf()).chain(older).collect();
    for path in files.iter().rev() {
        let mut file = BufReader::new(File::open(path)?);
        while file.read_until(b'\n', &mut line)? > 0 {
            output.read_until(b'\n', &mut expected)?;
            // CRI log format: timestamp, stream, tag, content.
            if line.splitn(4, |byte| *byte == b' ').nth(3) != Some(&expected) {
                let [line, expected] = [&line, &expected].map(|text| String::from_utf8_lossy(text));
                bail!("line {count} in {} is {line:?} instead of {expected:?}", path.display());
            }
            line.clear();
            expected.clear();
            count += 1;
        }
    }
    ensure!(output.read_until(b'\n', &mut expected)? == 0, "the log ends after {count} lines");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_repeated_lines_are_detected() {
        let dir = tempfile::tempdir().expect("a directory");
        let [output, log] = ["said", "0.log"].map(|name| dir.path().join(name));
        write_lines(&output, 3).expect("written");
        let lines = std::fs::read_to_string(&output).expect("read");
        let lines: Vec<String> = lines.lines().map(|line| format!("T stdout F {line}\n")).collect();
        std::fs::write(log.with_extension("log.1"), lines[..2].concat()).expect("written");
        for (newest, whole) in [(&lines[2..], true), (&lines[..0], false), (&lines[1..], false)] {
            std::fs::write(&log, newest.concat()).expect("written");
            assert_eq!(compare(&log, &output).is_ok(), whole, "{newest:?}");
        }
    }
}
