//! Creates a user namespace in which the user is root, and the user's subordinate IDs (subuid(5)) begin at 1.

use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::{getegid, geteuid};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde::{Deserialize, Serialize};

use super::outside::PendingCommand;
use super::refusal;
use host::process::find_program;

#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq, Eq)]
struct IdRange {
    start: u32,
    count: u32,
}

/// Subordinate users and groups.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Subordinate {
    users: IdRange,
    groups: IdRange,
}

/// Enters a new user namespace for a new cluster. Returns the subordinate IDs that it has.
pub fn unshare() -> Result<Option<Subordinate>> {
    let own = own_ids();
    let subordinate = available();
    match unshare_unmapped(own, subordinate)?.map(PendingCommand::run) {
        Some(Ok(())) => return Ok(subordinate),
        Some(Err(error)) => eprintln!("Cannot use the IDs of /etc/subuid and /etc/subgid: {error:#}"),
        None => {}
    }
    map_one(own).map(|()| None)
}

/// Enters a new user namespace for an existing cluster. With other IDs than before, its files would change their owners.
pub fn unshare_as_before(subordinate: Option<Subordinate>) -> Result<()> {
    let own = own_ids();
    let Some((mapper, Subordinate { users, groups })) = unshare_unmapped(own, subordinate)?.zip(subordinate)
    else {
        return map_one(own);
    };
    mapper.run().with_context(|| {
        format!(
            "the cluster's files need newuidmap, and your IDs {}:{} in /etc/subuid and {}:{} in /etc/subgid. Restore them, \
             or remove the cluster's directory as root",
            users.start, users.count, groups.start, groups.count
        )
    })
}

fn own_ids() -> [u32; 2] {
    [geteuid().as_raw(), getegid().as_raw()]
}

/// Enters a namespace without IDs. Returns the command that maps them, if there are subordinate ones.
fn unshare_unmapped(
    [uid, gid]: [u32; 2],
    subordinate: Option<Subordinate>,
) -> Result<Option<PendingCommand>> {
    let map = |own: u32, range: IdRange| {
        format!("{} 0 {own} 1 1 {} {}", std::process::id(), range.start, range.count)
    };
    let script = subordinate
        .map(|ids| format!("newuidmap {} && newgidmap {}", map(uid, ids.users), map(gid, ids.groups)));
    let mapper = script.as_deref().map(PendingCommand::prepare).transpose()?;
    // SAFETY: the table of file descriptors stays as it is.
    unsafe { unshare_unsafe(UnshareFlags::NEWUSER) }
        .with_context(|| refusal::explain("create a user namespace"))?;
    Ok(mapper)
}

fn map_one([uid, gid]: [u32; 2]) -> Result<()> {
    for (file, text) in [
        ("setgroups", "deny".to_owned()),
        ("uid_map", format!("0 {uid} 1")),
        ("gid_map", format!("0 {gid} 1")),
    ] {
        let path = format!("/proc/self/{file}");
        std::fs::write(&path, text).with_context(|| refusal::explain(&format!("write {path}")))?;
    }
    Ok(())
}

fn available() -> Option<Subordinate> {
    find_program("newuidmap").and(find_program("newgidmap"))?;
    // A statically linked program cannot look up the users of a directory service.
    let name = String::from_utf8(Command::new("id").arg("-un").output().ok()?.stdout).ok()?;
    let uid = geteuid().as_raw().to_string();
    let range = |path: &str| largest_range(&base::system_file::read(path).ok()?, [name.trim(), uid.as_str()]);
    Some(Subordinate { users: range("/etc/subuid")?, groups: range("/etc/subgid")? })
}

fn largest_range(text: &str, owners: [&str; 2]) -> Option<IdRange> {
    let parse = |line: &str| {
        let (owner, range) = line.trim().split_once(':')?;
        let (start, count) = range.split_once(':').filter(|_| owners.contains(&owner))?;
        Some(IdRange { start: start.parse().ok()?, count: count.parse().ok()? })
    };
    text.lines().filter_map(parse).filter(|range| range.count > 0).max_by_key(|range| range.count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_range_of_the_user_is_found_by_name_or_number() {
        for (text, expected) in [
            ("anna:1:9\n#ann:1:9\nann:x:9\nann:5:0", None),
            ("ann:100000:65536\nann:1000:1", Some(100_000)),
            ("ann:1000:1\n1000:200000:65536\n", Some(200_000)),
        ] {
            assert_eq!(largest_range(text, ["ann", "1000"]).map(|range| range.start), expected, "{text}");
        }
    }
}
