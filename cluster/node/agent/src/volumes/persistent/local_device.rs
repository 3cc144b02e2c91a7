//! File systems of local volumes whose path is a block device. Blocking.
//!
//! Each pod has a mount of its own, which is removed with the pod's directory. The kernel shares one file system among
//! all mounts of a device, so that no list of its users is needed.

use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use base::mount_table::{self, Mount};

use super::file_system::{self, FileSystem, FileSystemError, at};
use super::programs::Programs;
use crate::volumes::layout::is_mount_point;

/// Returns whether `path` is a block device, or a link to one.
pub fn is_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device())
}

/// Mounts `device` at `dir`, unless it is mounted there. Formats it if it is blank and not in use.
pub fn mount(device: &Path, dir: &Path, wanted: FileSystem<'_>) -> Result<(), FileSystemError> {
    if is_mount_point(dir).map_err(at(dir))? {
        return Ok(());
    }
    // Only one pod at a time prepares a device. udev does not probe it meanwhile.
    let locked = File::open(device).map_err(at(device))?;
    locked.lock().map_err(at(device))?;
    let programs = Programs::default();
    if !file_system::is_busy(device) {
        return file_system::mount(programs, device, dir, wanted);
    }
    let number = locked.metadata().map_err(at(device))?.rdev();
    let number = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    let unusable =
        |reason: &str| FileSystemError::Unusable { device: device.to_owned(), reason: reason.to_owned() };
    match is_mounted_read_only(&mounts()?, &number, &fs::canonicalize(device).map_err(at(device))?) {
        // The table lacks the mounts of other namespaces, and detached ones with open files. The kernel shares their file
        // system, and refuses the mount if anything else holds the device.
        None => file_system::mount_again(programs, device, dir, wanted)
            .map_err(|error| unusable(&format!("it is in use, for example by LVM or a RAID ({error})"))),
        Some(true) if !wanted.read_only => Err(unusable("it is in use as a read-only file system")),
        // All mounts of a device need the same mode. Containers get a read-only volume in either case.
        Some(read_only) => {
            file_system::mount_again(programs, device, dir, FileSystem { read_only, ..wanted })
        }
    }
}

/// Grows the file system that is mounted at `dir` to the size of its device.
pub fn grow(dir: &Path) -> Result<(), FileSystemError> {
    let (program, arguments) = grow_command(&mounts()?, &fs::canonicalize(dir).map_err(at(dir))?)
        .map_err(|reason| FileSystemError::NotExpanded { dir: dir.to_owned(), reason })?;
    Programs::default().run(program, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(())
}

/// Returns the program and arguments for [`grow`]. The device is that of the mount: the volume's path may name another one
/// by now.
fn grow_command(mounts: &[Mount], dir: &Path) -> Result<(&'static str, Vec<String>), String> {
    let mount = mounts.iter().rfind(|mount| mount.point == dir).ok_or("it is not mounted")?;
    let (program, options, target): (_, &[&str], _) = match mount.fs_type.as_str() {
        "ext3" | "ext4" => ("resize2fs", &[], &mount.source),
        "xfs" => ("xfs_growfs", &["-d"], &mount.point),
        "btrfs" => ("btrfs", &["filesystem", "resize", "max"], &mount.point),
        other => {
            return Err(format!("it has the type {other}; only ext3, ext4, xfs and btrfs can be expanded"));
        }
    };
    Ok((program, options.iter().copied().chain([&*target.to_string_lossy()]).map(str::to_owned).collect()))
}

fn mounts() -> Result<Vec<Mount>, FileSystemError> {
    mount_table::read(mount_table::SELF).map_err(at(Path::new(mount_table::SELF)))
}

/// Returns whether the file system of a device is read-only; `None` if it is not mounted. Btrfs does not report the
/// device's `number` (`MAJOR:MINOR`), only its `path`.
fn is_mounted_read_only(mounts: &[Mount], number: &str, path: &Path) -> Option<bool> {
    let mount = mounts.iter().find(|mount| mount.device == number || mount.source == path)?;
    Some(mount.fs_options.split(',').next() == Some("ro"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_are_grown_by_their_own_programs() {
        for (fs_type, dir, expected) in [
            ("ext4", "/a b", "resize2fs /dev/sdb"),
            ("xfs", "/a b", "xfs_growfs -d /a b"),
            ("btrfs", "/a b", "btrfs filesystem resize max /a b"),
            ("vfat", "/a b", "it has the type vfat; only ext3, ext4, xfs and btrfs can be expanded"),
            ("ext4", "/a", "it is not mounted"),
        ] {
            let mountinfo = format!(
                "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:16 / /a\\040b rw - {fs_type} /dev/sdb rw\n"
            );
            let command = grow_command(&mount_table::parse(mountinfo.as_bytes()), Path::new(dir));
            let found = command
                .map_or_else(|reason| reason, |(program, rest)| format!("{program} {}", rest.join(" ")));
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn the_mode_of_the_file_system_counts_not_that_of_a_mount() {
        let mountinfo = "36 35 8:1 / /a ro shared:1 - ext4 /dev/root rw,errors=remount-ro\n\
            37 35 8:17 / /b ro - xfs /dev/sdb1 ro,attr2\n\
            38 35 0:44 / /c rw - btrfs /dev/sdc rw\n";
        let mounts = mount_table::parse(mountinfo.as_bytes());
        for (number, path, expected) in [
            ("8:1", "/dev/sda1", Some(false)),
            ("8:17", "/dev/sdb1", Some(true)),
            ("8:32", "/dev/sdc", Some(false)),
            ("8:16", "/dev/sdb", None),
        ] {
            assert_eq!(is_mounted_read_only(&mounts, number, Path::new(path)), expected, "{path}");
        }
    }
}
