//! Faults of a host's disk, power and clock.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use faults::fault::Condition::Off;
use faults::inject::{machine, network};
use faults::programs::output;
use faults::{Injection, LocalCluster};
use rustix::fs::FallocateFlags;
use rustix::ioctl::{Setter, ioctl, opcode};
use rustix::mount::{UnmountFlags, unmount};

use crate::lab;

/// `EXT4_IOC_SHUTDOWN`, and its flag for writing neither data nor the journal.
const SHUTDOWN: u32 = opcode::read::<u32>(b'X', 125);
const WITHOUT_FLUSH: u32 = 2;
/// `FIFREEZE` and `FITHAW`.
const FREEZE: u32 = opcode::read_write::<i32>(b'X', 119);
const THAW: u32 = opcode::read_write::<i32>(b'X', 120);

fn control<const OPCODE: u32>(disk: &Path, argument: u32) -> Result<()> {
    // SAFETY: these requests read at most one 32-bit number.
    let result = unsafe { ioctl(File::open(disk)?, Setter::<OPCODE, u32>::new(argument)) };
    result.with_context(|| format!("request {OPCODE:#x} to {}", disk.display()))
}

/// The hosts lose all that was not synced. They come back one after the other, in the order of the fault.
pub fn cut_power(injection: &Injection) -> Result<()> {
    let Injection { cluster, fault, .. } = injection;
    let pause = fault.seconds as f64 / fault.hosts.len() as f64;
    power_cycle(injection, pause, |host| control::<SHUTDOWN>(&cluster.dir(host), WITHOUT_FLUSH))
}

/// The disk returns I/O errors while the host keeps running. Only a power cut ends that.
pub fn fail_disk(injection: &Injection) -> Result<()> {
    control::<SHUTDOWN>(&injection.cluster.dir(injection.host()), WITHOUT_FLUSH)?;
    injection.hold();
    injection.step("power-cut", &injection.fault.hosts, &[Off], || power_cycle(injection, 0.0, |_| Ok(())))
}

/// Turns the fault's hosts off, and starts each after `pause` seconds.
fn power_cycle(injection: &Injection, pause: f64, stop_disk: impl Fn(&str) -> Result<()>) -> Result<()> {
    let Injection { cluster, fault, .. } = injection;
    let mut result = network::unplugged(injection, || {
        machine::turn_off(cluster, &fault.hosts, stop_disk)?;
        fault.hosts.iter().try_for_each(|host| boot(cluster, host))?;
        injection.pause(pause);
        Ok(())
    });
    for (index, host) in fault.hosts.iter().enumerate() {
        injection.pause(if index == 0 { 0.0 } else { pause });
        result = result.and(cluster.start(host));
    }
    result
}

/// Mounts the disk of a host again, and changes its boot ID.
fn boot(cluster: &LocalCluster, host: &str) -> Result<()> {
    unmount(cluster.dir(host), UnmountFlags::DETACH)?;
    // A copy: the mount namespaces of other nodes can keep the old file system.
    let image = lab::beside(cluster, &format!("{host}.img"));
    let copy = lab::beside(cluster, &format!("{host}.new"));
    output(Command::new("cp").arg("--sparse=always").arg(&image).arg(&copy))?;
    std::fs::rename(copy, image)?;
    lab::mount_disk(&cluster.root, host)?;
    Ok(std::fs::write(
        cluster.config(host).with_extension("yaml.boot"),
        format!("{}\n", uuid::Uuid::new_v4()),
    )?)
}

/// Leaves as many MiB free as the fault's value says.
pub fn fill_disk(injection: &Injection) -> Result<()> {
    let path = injection.cluster.dir(injection.host()).join("chaos-ballast");
    let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    let mut length = 0;
    let mut step = 1 << 28;
    while step >= 4096 {
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), length, step) {
            Ok(()) => length += step,
            Err(_) => step /= 2,
        }
    }
    injection.note(format!("{} MiB free", injection.fault.value));
    let shortened = file.metadata().and_then(|file_now| {
        file.set_len(file_now.len().saturating_sub(injection.fault.value.unsigned_abs() << 20))
    });
    injection.hold();
    Ok(std::fs::remove_file(&path).and(shortened)?)
}

fn freeze(injection: &Injection, host: &str, is_frozen: bool) -> Result<()> {
    let disk = injection.cluster.dir(host);
    if is_frozen { control::<FREEZE>(&disk, 0) } else { control::<THAW>(&disk, 0) }
}

pub fn stall_disk(injection: &Injection) -> Result<()> {
    stall_disks(injection, &injection.fault.hosts, injection.fault.seconds as f64)
}

/// Freezes the disks of these hosts together.
pub fn stall_disks(injection: &Injection, hosts: &[String], seconds: f64) -> Result<()> {
    let Some((host, others)) = hosts.split_first() else {
        injection.pause(seconds);
        return Ok(());
    };
    freeze(injection, host, true)?;
    let result = stall_disks(injection, others, seconds);
    freeze(injection, host, false).and(result)
}

pub fn slow_disk(injection: &Injection) -> Result<()> {
    injection.stutter(|is_frozen| freeze(injection, injection.host(), is_frozen))
}

/// Steps the wall clock of a daemon by as many seconds as the fault's value says, and back.
pub fn step_clock(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let host = injection.host();
    let path = cluster.config(host).with_extension("yaml.clock");
    let maps = cluster
        .daemon(host)
        .and_then(|daemon| std::fs::read_to_string(format!("/proc/{}/maps", daemon.pid)).ok());
    if maps.is_some_and(|maps| !maps.contains("yaml.clock")) {
        return Err(
            faults::NotApplicable("the program has not loaded the library for its clock".to_owned()).into()
        );
    }
    let file = File::options().write(true).open(path)?;
    injection.note(format!("{:+} s", injection.fault.value));
    file.write_all_at(&injection.fault.value.to_ne_bytes(), 0)?;
    injection.hold();
    Ok(file.write_all_at(&[0; 8], 0)?)
}
