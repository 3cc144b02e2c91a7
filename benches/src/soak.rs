//! Soak test: the memory of Trireme and of Kubernetes while both get the same requests for hours.

use std::time::Duration;

use anyhow::Result;

use crate::api::loops::{self, Work};
use crate::api::operator;
use crate::connection::target::Target;
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::{anonymous, resident};
use crate::pairs::{Programs, fill_for_memory};

/// Requests of each minute, and how often they are made.
const ROUND: [(Work, usize); 4] =
    [(Work::Operator, 5), (Work::Get, 1000), (Work::List, 2), (Work::Update, 1000)];
const CLIENTS: usize = 64;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    programs: Programs,
    /// Duration in minutes.
    #[arg(long, default_value_t = 120)]
    minutes: u32,
}

pub async fn run(args: Args) -> Result<()> {
    let planes = args.programs.start(AuditLevel::Metadata).await?;
    for plane in &planes {
        prepare(&plane.target).await?;
    }
    println!(
        "| minute | resident memory, MB | Kubernetes | ratio | without pages of files | Kubernetes | ratio |"
    );
    println!("|---|---|---|---|---|---|---|");
    let mut minutes = tokio::time::interval(Duration::from_mins(1));
    for minute in 0..=args.minutes {
        minutes.tick().await;
        // Trireme runs last, so that it has no time to free memory.
        for plane in planes.iter().rev() {
            for (work, count) in ROUND {
                loops::repeat(&plane.target, work, work.clients(CLIENTS), count).await?;
            }
        }
        println!(
            "| {minute} | {} | {} |",
            memory_cells(&planes, resident)?,
            memory_cells(&planes, anonymous)?
        );
    }
    Ok(())
}

async fn prepare(target: &Target) -> Result<()> {
    operator::prepare(target).await?;
    loops::prepare(target, Work::Get).await?;
    loops::prepare(target, Work::List).await?;
    fill_for_memory(target).await
}

/// Returns the memory of both sides and its ratio, as cells of a table.
fn memory_cells(planes: &[ControlPlane; 2], measure: fn(u32) -> Result<u64>) -> Result<String> {
    let own = planes[0].megabytes(measure)?;
    let theirs = planes[1].megabytes(measure)?;
    Ok(format!("{own:.0} | {theirs:.0} | 1/{:.1}", theirs / own))
}
