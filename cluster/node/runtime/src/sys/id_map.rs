//! The user and group IDs that exist in the user namespace of this process.

use std::ops::Range;
use std::sync::LazyLock;

/// The map of the initial user namespace.
const ALL_IDS: &str = "0 0 4294967295";
/// The user and the group `nobody`.
pub const NOBODY: u32 = 65_534;

/// IDs as processes in the namespace see them.
pub struct IdMap {
    users: Vec<Range<u32>>,
    groups: Vec<Range<u32>>,
    /// The ID that root has outside.
    outer_root: Option<u32>,
}

impl IdMap {
    /// Reads the map, which changes when a command joins the namespace of a cluster.
    pub fn current() -> IdMap {
        // A kernel without user namespaces lacks these files.
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_else(|_| ALL_IDS.to_owned());
        IdMap::parse(&read("/proc/self/uid_map"), &read("/proc/self/gid_map"))
    }

    /// Returns the map at the time of the first call. Forks keep it, also after they have left the machine's `/proc`.
    pub fn of_node() -> &'static IdMap {
        static MAP: LazyLock<IdMap> = LazyLock::new(IdMap::current);
        &MAP
    }

    fn parse(users: &str, groups: &str) -> IdMap {
        let range = |line: &str| {
            let mut numbers = line.split_whitespace().filter_map(|number| number.parse::<u32>().ok());
            let first = numbers.next()?;
            Some(first..first.saturating_add(numbers.nth(1)?))
        };
        let outer_root =
            |line: &str| line.trim_start().strip_prefix("0 ")?.split_whitespace().next()?.parse().ok();
        IdMap {
            outer_root: users.lines().find_map(outer_root),
            users: users.lines().filter_map(range).collect(),
            groups: groups.lines().filter_map(range).collect(),
        }
    }

    /// Returns whether the namespace has only a part of the machine's users.
    pub fn is_rootless(&self) -> bool {
        first_missing(&self.users) < u32::MAX
    }

    /// Returns whether root is the only user or the only group.
    pub fn has_one_user(&self) -> bool {
        first_missing(&self.users) == 1 || first_missing(&self.groups) == 1
    }

    /// Returns the ID of the host's user whom root stands for, if the namespace also has subordinate IDs.
    pub fn host_user(&self) -> Option<u32> {
        self.outer_root.filter(|id| *id != 0 && self.is_rootless() && !self.has_one_user())
    }

    /// Returns the maps of users and groups for a nested namespace in which [`Self::host_user`] and the group `gid` change
    /// places with root.
    pub fn swapped_with_root(&self, gid: u32) -> Option<[String; 2]> {
        Some([swap_with_root(&self.users, self.host_user()?), swap_with_root(&self.groups, gid)])
    }

    pub fn has_user(&self, uid: u32) -> bool {
        self.users.iter().any(|range| range.contains(&uid))
    }

    pub fn has_group(&self, gid: u32) -> bool {
        self.groups.iter().any(|range| range.contains(&gid))
    }

    /// Returns the last of the consecutive groups that begin with 0.
    pub fn last_group(&self) -> u32 {
        first_missing(&self.groups).saturating_sub(1)
    }

    /// Returns the user and the group with which a file of an image is stored. `nobody` replaces a missing ID, so that
    /// no program becomes set-user-ID root. Root replaces a missing `nobody`.
    pub fn file_owner(&self, uid: u32, gid: u32) -> (u32, u32) {
        if self.has_one_user() {
            return (0, 0);
        }
        (
            [uid, NOBODY].into_iter().find(|id| self.has_user(*id)).unwrap_or(0),
            [gid, NOBODY].into_iter().find(|id| self.has_group(*id)).unwrap_or(0),
        )
    }
}

/// Returns whether the runtime of this process runs without root.
pub fn is_rootless_node() -> bool {
    IdMap::of_node().is_rootless()
}

/// If `id` is not among the IDs, the nested namespace has no root.
fn swap_with_root(ranges: &[Range<u32>], id: u32) -> String {
    let count = first_missing(ranges);
    let above = id.saturating_add(1);
    let extents = [
        (id, 0, 1),
        (0, id, u32::from((1..count).contains(&id))),
        (1, 1, id.min(count).saturating_sub(1)),
        (above, above, count.saturating_sub(above)),
    ];
    let lines = extents.iter().filter(|(.., length)| *length > 0);
    lines
        .map(|(inside, outside, length)| format!("{inside} {outside} {length}"))
        .collect::<Vec<_>>()
        .join("\n")
}

fn first_missing(ranges: &[Range<u32>]) -> u32 {
    let mut id = 0;
    while let Some(range) = ranges.iter().find(|range| range.contains(&id)) {
        id = range.end;
    }
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_the_host_changes_places_with_root() {
        let swapped = |text: &str, gid| IdMap::parse(text, text).swapped_with_root(gid);
        assert_eq!(
            [ALL_IDS, "0 1000 1", "0 0 1\n1 100000 65536"].map(|text| swapped(text, 7)),
            [None, None, None]
        );
        assert_eq!(
            swapped("  0  1000  1\n  1 100000 65536\n", 0).unwrap(),
            ["1000 0 1\n0 1000 1\n1 1 999\n1001 1001 64536", "0 0 1\n1 1 65536"]
        );
        assert_eq!(
            swapped("0 70000 1\n1 100000 65536", 1).unwrap(),
            ["70000 0 1\n1 1 65536", "1 0 1\n0 1 1\n2 2 65535"]
        );
    }

    #[test]
    fn files_get_owners_that_exist() {
        for (text, kind, last_group, owner) in [
            (ALL_IDS, (false, false), u32::MAX - 1, (33, 70_000)),
            ("  1 100000 65536\n  0 1000 1\n", (true, false), 65_536, (33, NOBODY)),
            ("0 1000 1\n", (true, true), 0, (0, 0)),
        ] {
            let map = IdMap::parse(text, text);
            assert_eq!((map.is_rootless(), map.has_one_user()), kind, "{text}");
            assert_eq!((map.last_group(), map.file_owner(33, 70_000)), (last_group, owner), "{text}");
        }
    }
}
