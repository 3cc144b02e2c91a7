//! A cluster in which some hosts have their own disks, and the faults of these disks.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::ioctl::{Setter, ioctl, opcode};
use test_support::{debian, run};

use super::faults::Fault;
use crate::cluster::support::local::Cluster;

/// `EXT4_IOC_SHUTDOWN`, and its flag for writing neither data nor the journal.
const SHUTDOWN: u32 = opcode::read::<u32>(b'X', 125);
const WITHOUT_FLUSH: u32 = 2;

/// Dropping it stops the cluster and unmounts the disks.
pub struct ClusterWithDisks {
    pub cluster: Cluster,
    hosts: &'static [&'static str],
}

impl ClusterWithDisks {
    /// Starts a cluster of `program` with a disk for each of `hosts`.
    pub fn up(program: PathBuf, options: &[&str], hosts: &'static [&'static str]) -> ClusterWithDisks {
        let mount_all = |cluster: &Cluster| hosts.iter().for_each(|host| mount(cluster, host));
        ClusterWithDisks { cluster: Cluster::up_after(program, options, mount_all), hosts }
    }
}

impl Drop for ClusterWithDisks {
    fn drop(&mut self) {
        self.cluster.trireme(&["down", "--grace-period=0"]);
        for host in self.hosts {
            // The sandbox removes a mount that is left.
            let _ = Command::new("umount").arg("--lazy").arg(self.cluster.host_dir(host)).output();
        }
    }
}

/// Blocks all writes to the disk of a host.
pub fn freeze(cluster: &Cluster, host: &str) -> Fault {
    let dir = mount_point(cluster, host);
    run(Command::new("fsfreeze").arg("--freeze").arg(&dir));
    Fault::healed_by(move || drop(run(Command::new("fsfreeze").arg("--unfreeze").arg(&dir))))
}

/// Makes the disk of a host return EIO for good.
pub fn fail(cluster: &Cluster, host: &str) {
    let dir = File::open(mount_point(cluster, host)).expect("a directory");
    // SAFETY: the request reads one 32-bit number.
    let result = unsafe { ioctl(dir, Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSH)) };
    result.expect("an ext4 file system");
}

/// On any other directory, a fault would hit the machine's own file system.
fn mount_point(cluster: &Cluster, host: &str) -> PathBuf {
    let device = |name: &str| cluster.host_dir(name).metadata().expect("a directory").dev();
    assert_ne!(device(host), device(""), "{host} has no disk of its own");
    cluster.host_dir(host)
}

fn mount(cluster: &Cluster, host: &str) {
    let image = cluster.scratch(&format!("{host}.img"));
    let dir = cluster.host_dir(host);
    File::create(&image).and_then(|file| file.set_len(4 << 30)).expect("a sparse file");
    std::fs::create_dir_all(&dir).expect("a directory");
    run(Command::new(debian::program("mkfs.ext4", "e2fsprogs")).arg("-q").arg(&image));
    run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(dir));
}
