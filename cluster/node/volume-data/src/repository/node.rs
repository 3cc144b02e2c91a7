//! Converts between the attributes of a file and its node in a snapshot.

use std::ffi::{OsStr, OsString};
use std::io;
use std::ops::Range;
use std::path::Path;

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};

use file_tree::{Attributes, Inode, Kind, invalid};

pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// The set-user-ID, set-group-ID and sticky bits of Linux, and of Go's `fs.FileMode`, which the format uses.
const MODE_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// Times that restic can parse, in seconds since 1970: the years 1 to 9998.
const TIMES: Range<i64> = -62_135_596_800..253_370_764_800;
const NANOSECONDS: i128 = 1_000_000_000;

/// Returns a node without content, and without the properties that differ between two copies of a file.
pub(super) fn describe(name: &OsStr, inode: &Inode) -> io::Result<Node> {
    let (node_type, type_bits): (NodeType, u32) = match inode.kind()? {
        Kind::File => (NodeType::File, 0),
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::Symlink(target) => (NodeType::from_link(Path::new(&target)), 1 << 27),
        Kind::BlockDevice(device) => (NodeType::Dev { device }, 1 << 26),
        Kind::CharacterDevice(device) => (NodeType::Chardev { device }, (1 << 26) | (1 << 21)),
        Kind::Fifo => (NodeType::Fifo, 1 << 25),
        Kind::Socket => (NodeType::Socket, 1 << 24),
    };
    let Attributes { uid, gid, mode, modified, xattrs, .. } = inode.attributes()?;
    if !TIMES.contains(&modified.0) {
        return Err(invalid("the modification time is not in the years 1 to 9998"));
    }
    let time = Timestamp::from_nanosecond(i128::from(modified.0) * NANOSECONDS + i128::from(modified.1))
        .map_err(invalid)?;
    let special: u32 = MODE_BITS.iter().filter(|bit| mode & bit.0 != 0).map(|bit| bit.1).sum();
    let mut meta = Metadata {
        mode: Some(type_bits | special | (mode & 0o777)),
        mtime: Some(time),
        atime: Some(time),
        // `rustic_core` takes a missing change time as equal to any other.
        ctime: Some(Timestamp::UNIX_EPOCH),
        uid: Some(uid),
        gid: Some(gid),
        size: if inode.metadata.is_file() { inode.metadata.len() } else { 0 },
        ..Metadata::default()
    };
    for (index, (name, value)) in xattrs.into_iter().enumerate() {
        let text = name
            .to_str()
            .ok_or_else(|| invalid(format!("the name of the attribute {name:?} is not UTF-8")))?;
        // The type of an attribute is not exported.
        meta.extended_attributes
            .push(serde_json::from_value(serde_json::json!({"name": text, "value": null}))?);
        meta.extended_attributes[index].value = Some(value);
    }
    Ok(Node::new_node(name, node_type, meta))
}

pub(super) fn kind(node: &Node) -> Kind {
    match node.node_type {
        NodeType::File => Kind::File,
        NodeType::Dir => Kind::Directory,
        NodeType::Symlink { .. } => Kind::Symlink(node.node_type.to_link().as_os_str().to_owned()),
        NodeType::Dev { device } => Kind::BlockDevice(device),
        NodeType::Chardev { device } => Kind::CharacterDevice(device),
        NodeType::Fifo => Kind::Fifo,
        NodeType::Socket => Kind::Socket,
    }
}

pub(super) fn attributes(node: &Node) -> io::Result<Attributes> {
    let Metadata { mode: Some(mode), mtime: Some(time), uid: Some(uid), gid: Some(gid), .. } = node.meta
    else {
        return Err(invalid("the backup lacks the owner, mode or time of a file"));
    };
    let time = time.as_nanosecond();
    let modified = (time.div_euclid(NANOSECONDS) as i64, time.rem_euclid(NANOSECONDS) as i64);
    let special: u32 = MODE_BITS.iter().filter(|bit| mode & bit.1 != 0).map(|bit| bit.0).sum();
    let xattrs = node.meta.extended_attributes.iter();
    let xattrs =
        xattrs.map(|xattr| (OsString::from(&xattr.name), xattr.value.clone().unwrap_or_default())).collect();
    Ok(Attributes { uid, gid, mode: special | (mode & 0o777), accessed: modified, modified, xattrs })
}
