//! Output of the commands that test a cluster with faults.

use std::path::PathBuf;

use crate::report::Report;
use anyhow::{Context, Result, ensure};

use terminal::output::OutputFormat;

#[derive(clap::Args, Debug)]
pub struct ReportOptions {
    /// Directory for the report as an HTML page and as JSON.
    #[arg(long, value_name = "DIR", default_value = ".")]
    report_dir: PathBuf,
    /// Format of the report on standard output.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

impl ReportOptions {
    /// Creates the directory. Fails before a run if its report could not be written.
    pub fn prepare(&self) -> Result<()> {
        let dir = &self.report_dir;
        let access = || Ok(rustix::fs::access(dir, rustix::fs::Access::WRITE_OK)?);
        std::fs::create_dir_all(dir).and_then(|()| access()).with_context(|| {
            format!("cannot write the report to {}: set another --report-dir", dir.display())
        })
    }

    /// Saves and prints the report. Returns an error if it has a problem.
    pub fn finish(&self, command: &str, report: &Report) -> Result<()> {
        let name = format!("{command}-{}", report.started.strftime("%Y%m%d-%H%M%S"));
        let saved = report.save(&self.report_dir, &name);
        match self.output.is_structured() {
            true => self.output.print(report)?,
            false => println!("\n{}\n", report.text()),
        }
        let [page, json] = saved?;
        eprintln!("The report is in {} and {}.", page.display(), json.display());
        ensure!(report.passed, "{}", report.problems[0].text);
        Ok(())
    }
}
