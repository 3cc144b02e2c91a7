//! Injects and heals each kind of fault.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::cluster::{LiveCluster, SERVERS};
use super::plan::Fault;
use crate::sim::rng::SimRng;
use faults::StopRequest;

/// Shortest and longest time for which a slow disk is frozen, and works in between, milliseconds.
const FROZEN_MS: (u64, u64) = (100, 900);
const THAWED_MS: (u64, u64) = (5, 100);

/// Injects a fault, holds it, heals it, and restarts stopped servers. Heals the fault also after an error.
///
/// # Errors
/// Injecting, healing or restarting failed.
pub fn inject(
    cluster: &LiveCluster,
    fault: Fault,
    victim: u64,
    hold: Duration,
    rng: &mut SimRng,
    stop: &StopRequest,
) -> Result<(), String> {
    let begun = begin(cluster, fault, victim);
    let held = match fault {
        _ if begun.is_err() => Ok(()),
        Fault::SlowDisk => freeze_repeatedly(cluster, victim, hold, rng, stop),
        Fault::FullRestart => {
            stop.wait(hold);
            cluster.up()
        }
        _ => {
            stop.wait(hold);
            Ok(())
        }
    };
    let ended = end(cluster, fault, victim);
    begun.and(held).and(ended)?;
    cluster.up()
}

fn begin(cluster: &LiveCluster, fault: Fault, victim: u64) -> Result<(), String> {
    match fault {
        Fault::Kill => cluster.terminate(victim, Signal::KILL),
        Fault::Pause => cluster.signal(victim, libc::SIGSTOP),
        Fault::Transfer => cluster.terminate(victim, Signal::TERM),
        Fault::Partition | Fault::Mute | Fault::Deaf => cut(cluster, fault, victim, true),
        Fault::DiskFull => cluster.fill_disk(victim, true),
        // In this order: a running server frees its ballast, and the filler would take that space too.
        Fault::FullRestart => {
            cluster.terminate(victim, Signal::KILL).and_then(|()| cluster.fill_disk(victim, true))
        }
        Fault::SlowDisk => Ok(()),
    }
}

fn end(cluster: &LiveCluster, fault: Fault, victim: u64) -> Result<(), String> {
    match fault {
        Fault::Kill | Fault::Transfer | Fault::SlowDisk => Ok(()),
        Fault::Pause => cluster.signal(victim, libc::SIGCONT),
        Fault::Partition | Fault::Mute | Fault::Deaf => cut(cluster, fault, victim, false),
        Fault::DiskFull | Fault::FullRestart => cluster.fill_disk(victim, false),
    }
}

fn cut(cluster: &LiveCluster, fault: Fault, victim: u64, drop_packets: bool) -> Result<(), String> {
    for other in (1..=SERVERS).filter(|other| *other != victim) {
        if fault != Fault::Deaf {
            cluster.drop_packets(victim, other, drop_packets)?;
        }
        if fault != Fault::Mute {
            cluster.drop_packets(other, victim, drop_packets)?;
        }
    }
    Ok(())
}

/// Simulates a slow disk: freezes the file system again and again.
fn freeze_repeatedly(
    cluster: &LiveCluster,
    victim: u64,
    hold: Duration,
    rng: &mut SimRng,
    stop: &StopRequest,
) -> Result<(), String> {
    let until = Instant::now() + hold;
    while Instant::now() < until && !stop.is_set() {
        cluster.freeze_disk(victim, true)?;
        stop.wait(Duration::from_millis(rng.between(FROZEN_MS.0, FROZEN_MS.1)));
        cluster.freeze_disk(victim, false)?;
        stop.wait(Duration::from_millis(rng.between(THAWED_MS.0, THAWED_MS.1)));
    }
    Ok(())
}
