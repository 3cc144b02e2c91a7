//! Unpacks a layer's tar stream into a directory that can be a lower layer of an overlay.
//!
//! The stream is untrusted: every path is resolved with `openat2(RESOLVE_IN_ROOT)`, `..` ends at the
//! layer's root, sizes and counts are limited, and attributes that would control the overlay are omitted.

mod attributes;
pub(crate) mod implied;
mod opaque;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Timespec};
use tar::EntryType;

use super::tarball::{Member, Tarball, clean, invalid};
use crate::sys;
use crate::sys::id_map::is_rootless_node;
use attributes::{apply, apply_by_name, apply_to_link, time, times};
use opaque::mark_opaque;

/// Limits for unpacking a layer.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum size of the uncompressed archive, in bytes.
    pub unpacked: u64,
    /// Maximum total length of all files in bytes, including the holes of sparse files.
    pub apparent: u64,
    /// Maximum number of files, directories and links, including implied directories.
    pub members: u64,
    /// Maximum memory for the paths of directories in bytes, see [`path_memory`].
    pub paths: u64,
}

/// Limits for all layers.
pub const LIMITS: Limits =
    Limits { unpacked: 64 << 30, apparent: 1 << 40, members: 5_000_000, paths: 128 << 20 };

/// Maximum number of components of a path.
const MAX_DEPTH: usize = 256;
/// Approximate memory that a path in a map occupies in addition to its own bytes.
const PATH_OVERHEAD: u64 = 64;

/// Disk space in bytes that images must leave free; on a small disk, a twentieth of it.
const RESERVED: u64 = 1 << 30;
/// Number of unpacked bytes after which the free disk space is checked again.
const DISK_CHECK_INTERVAL: u64 = 8 << 20;

/// Logarithm of the largest window of zstd, 512 MiB, as in containerd.
const MAX_ZSTD_WINDOW_LOG: u32 = 29;

const WHITEOUT: &[u8] = b".wh.";
/// Prefix reserved by aufs, which introduced whiteouts; only one of these names describes the content of a
/// layer.
const WHITEOUT_META: &[u8] = b".wh..wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Size of the write buffer, in bytes.
const CHUNK: usize = 256 << 10;

/// Result of unpacking a layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unpacked {
    /// Digest of the uncompressed archive.
    pub digest: String,
    /// Directories without an entry of their own in the archive: their attributes come from lower layers. The
    /// empty path is the root.
    pub implied: BTreeSet<PathBuf>,
}

/// Returns the approximate memory that a stored path occupies, in bytes.
pub fn path_memory(path: &Path) -> u64 {
    path.as_os_str().len() as u64 + PATH_OVERHEAD
}

/// Unpacks an uncompressed, gzip or zstd stream into an empty directory.
pub fn unpack(compressed: impl Read, into: &Path, limits: Limits) -> io::Result<Unpacked> {
    let source = HashingReader {
        inner: decompress(compressed)?,
        hash: Context::new(&SHA256),
        count: 0,
        limit: limits.unpacked,
        dir: into,
        checked_at: 0,
    };
    let root = rustix::fs::open(into, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let mut unpacker = Unpacker {
        root,
        parent: None,
        dirs: BTreeMap::new(),
        implied: BTreeSet::from([PathBuf::new()]),
        limits,
        members: 0,
        paths: 0,
        chunk: vec![0; CHUNK],
    };
    let mut archive = Tarball::new(BufReader::with_capacity(CHUNK, source));
    let mut apparent = 0u64;
    while let Some(member) = archive.next_member()? {
        unpacker.count()?;
        apparent = apparent.saturating_add(member.size);
        if apparent > limits.apparent {
            return Err(invalid(format!("files of more than {} bytes", limits.apparent)));
        }
        let path = PathBuf::from(OsString::from_vec(member.path.clone()));
        let done = unpacker.member(&mut archive, &member, &path);
        done.map_err(|e| io::Error::new(e.kind(), format!("{path:?}: {e}")))?;
    }
    let implied = unpacker.finish()?;
    // The digest includes the padding after the end marker.
    let mut source = archive.into_rest();
    io::copy(&mut source, &mut io::sink())?;
    let digest = source.into_inner().hash.finish();
    Ok(Unpacked { digest: format!("sha256:{}", hex::encode(digest)), implied })
}

/// Detects the compression from the first bytes and decompresses. The result should be read in large chunks.
pub fn decompress<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = [0; 4];
    let mut source = BufReader::with_capacity(CHUNK, source);
    let mut have = 0;
    while have < head.len() {
        match source.read(&mut head[have..])? {
            0 => break,
            count => have += count,
        }
    }
    let whole = io::Cursor::new(head[..have].to_vec()).chain(source);
    Ok(match head {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(whole)),
        // The data can begin with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(whole)?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
        _ => Box::new(whole),
    })
}

/// Fails if writing `wanted` more bytes to this directory would use the reserved disk space, without which
/// the rest of the machine would fail.
pub fn check_disk_space(dir: &Path, wanted: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let free = bytes(disk.f_bavail);
    let reserved = RESERVED.min(bytes(disk.f_blocks) / 20);
    if free >= wanted.saturating_add(reserved) {
        return Ok(());
    }
    let text = format!(
        "not enough disk space for {wanted} bytes: {free} bytes are free, of which {reserved} are reserved"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

struct HashingReader<'d, R> {
    inner: R,
    hash: Context,
    count: u64,
    /// Maximum number of bytes.
    limit: u64,
    /// Directory that the layer is unpacked to.
    dir: &'d Path,
    /// Number of bytes after which the free disk space was last checked.
    checked_at: u64,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.count += count as u64;
        if self.count > self.limit {
            return Err(invalid(format!("layer is larger than {} bytes", self.limit)));
        }
        if self.count >= self.checked_at + DISK_CHECK_INTERVAL {
            self.checked_at = self.count;
            check_disk_space(self.dir, 0)?;
        }
        Ok(count)
    }
}

struct Unpacker {
    root: OwnedFd,
    /// Path, resolved path and descriptor of the previous member's directory: successive members are usually in the same one.
    parent: Option<(PathBuf, PathBuf, OwnedFd)>,
    /// Modification times of directories. They are set at the end, because adding files changes them.
    dirs: BTreeMap<PathBuf, Timespec>,
    implied: BTreeSet<PathBuf>,
    limits: Limits,
    /// Number of members so far.
    members: u64,
    /// Memory of all paths in `dirs` and `implied` so far, in bytes.
    paths: u64,
    chunk: Vec<u8>,
}

impl Unpacker {
    /// Counts a file, directory or link.
    fn count(&mut self) -> io::Result<()> {
        self.members += 1;
        match self.members > self.limits.members {
            true => Err(invalid(format!("more than {} files", self.limits.members))),
            false => Ok(()),
        }
    }

    /// Counts the memory of a path that is kept until the end.
    fn keep(&mut self, path: &Path) -> io::Result<()> {
        self.paths += path_memory(path);
        match self.paths > self.limits.paths {
            true => Err(invalid(format!("paths of directories take more than {} bytes", self.limits.paths))),
            false => Ok(()),
        }
    }

    fn member(&mut self, data: &mut impl Read, member: &Member, path: &Path) -> io::Result<()> {
        let path = clean(path);
        if path.components().count() > MAX_DEPTH {
            return Err(invalid(format!("path has more than {MAX_DEPTH} components")));
        }
        // An entry for the root describes the directory in which the layer was built.
        let (Some(parents), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let (parents, dir) = self.parent(parents)?;
        if name.as_bytes() == OPAQUE {
            return mark_opaque(&reopen(&dir, ".")?);
        }
        if name.as_bytes().starts_with(WHITEOUT_META) {
            return Ok(());
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT) {
            return create_whiteout(&dir, OsStr::from_bytes(hidden));
        }
        if member.kind == EntryType::Directory {
            return self.directory(&dir, &parents.join(name), member);
        }
        self.remove_existing(&dir, name)?;
        match member.kind {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.regular(data, &dir, name, member)
            }
            EntryType::Symlink => {
                rustix::fs::symlinkat(target(member)?, &dir, name)?;
                apply_by_name(&dir, name, member, false)
            }
            EntryType::Link => self.hard_link(member, &dir, name),
            EntryType::Char | EntryType::Block | EntryType::Fifo => create_special(&dir, name, member),
            other => Err(invalid(format!("unsupported file type {other:?}"))),
        }
    }

    /// Opens the directory at `path`, and creates it if missing. Also returns its path without symbolic links.
    fn parent(&mut self, path: &Path) -> io::Result<(PathBuf, OwnedFd)> {
        if let Some((known, resolved, fd)) = &self.parent
            && known == path
        {
            return Ok((resolved.clone(), fd.try_clone()?));
        }
        let resolved = resolve(&self.root, path)?;
        let fd = match sys::open_in_root(&self.root, &resolved, OFlags::PATH | OFlags::DIRECTORY) {
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => self.create_implied(&resolved)?,
            other => other?,
        };
        self.parent = Some((path.to_path_buf(), resolved.clone(), fd.try_clone()?));
        Ok((resolved, fd))
    }

    /// Creates the missing directories of a path, which have no entries of their own so far.
    fn create_implied(&mut self, path: &Path) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let mut so_far = PathBuf::new();
        let mut current = sys::open_in_root(&self.root, &so_far, flags)?;
        for part in path.components() {
            so_far.push(part);
            current = match sys::open_in_root(&self.root, &so_far, flags) {
                Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {
                    rustix::fs::mkdirat(&current, part.as_os_str(), Mode::from_raw_mode(0o755))?;
                    self.count()?;
                    self.keep(&so_far)?;
                    self.implied.insert(so_far.clone());
                    sys::open_in_root(&self.root, &so_far, flags)?
                }
                other => other?,
            };
        }
        Ok(current)
    }

    fn directory(&mut self, dir: &OwnedFd, path: &Path, member: &Member) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        match rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {}
            found => {
                let was_whiteout = found.is_ok_and(|stat| is_whiteout(&stat));
                self.remove_existing(dir, name)?;
                rustix::fs::mkdirat(dir, name, Mode::from_raw_mode(0o755))?;
                if was_whiteout {
                    // The content of this directory in lower layers remains hidden.
                    mark_opaque(&reopen(dir, name)?)?;
                }
            }
        }
        self.implied.remove(path);
        apply(&reopen(dir, name)?, member)?;
        match self.dirs.insert(path.to_path_buf(), time(member)) {
            None => self.keep(path),
            Some(_) => Ok(()),
        }
    }

    /// Removes an existing file before a new member is created: a layer may replace its own files.
    fn remove_existing(&mut self, dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let stat = match rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(rustix::io::Errno::NOENT) => return Ok(()),
            other => other?,
        };
        // It may have been a parent of the cached directory, or a link to one.
        self.parent = None;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            crate::tree::remove_tree(&sys::fd_path(dir).join(name))
        } else {
            Ok(rustix::fs::unlinkat(dir, name, AtFlags::empty())?)
        }
    }

    fn regular(
        &mut self,
        data: &mut impl Read,
        dir: &OwnedFd,
        name: &OsStr,
        member: &Member,
    ) -> io::Result<()> {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(dir, name, flags, Mode::from_raw_mode(0o600))?);
        let sparse = member.segments != [(0, member.size)];
        for (offset, length) in &member.segments {
            let mut at = *offset;
            let end = offset + length;
            while at < end {
                let most = CHUNK.min(usize::try_from(end - at).unwrap_or(CHUNK));
                let count = data.read(&mut self.chunk[..most])?;
                if sparse {
                    file.write_all_at(&self.chunk[..count], at)?;
                } else {
                    file.write_all(&self.chunk[..count])?;
                }
                at += count as u64;
            }
        }
        if sparse {
            file.set_len(member.size)?;
        }
        apply(&file, member)?;
        Ok(rustix::fs::futimens(&file, &times(time(member)))?)
    }

    fn hard_link(&self, member: &Member, dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let target = clean(Path::new(target(member)?));
        let (parents, last) =
            target.parent().zip(target.file_name()).ok_or_else(|| invalid("link to the root"))?;
        let from = sys::open_in_root(&self.root, parents, OFlags::PATH | OFlags::DIRECTORY)?;
        rustix::fs::linkat(&from, last, dir, name, AtFlags::empty())?;
        apply_to_link(dir, name, member)
    }

    fn finish(self) -> io::Result<BTreeSet<PathBuf>> {
        for (path, time) in self.dirs.iter().rev() {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY;
            // If a later member has replaced the directory, there is no time to set.
            if let Ok(dir) = sys::open_in_root(&self.root, path, flags) {
                rustix::fs::futimens(&dir, &times(*time))?;
            }
        }
        Ok(self.implied)
    }
}

/// Resolves the symbolic links of a path within `root`, also those whose targets do not exist yet.
fn resolve(root: &OwnedFd, path: &Path) -> io::Result<PathBuf> {
    let mut rest: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
    let mut resolved = PathBuf::new();
    for _ in 0..2 * MAX_DEPTH {
        let Some(part) = rest.pop() else { return Ok(resolved) };
        match part.as_bytes() {
            b"/" => resolved.clear(),
            b"." => {}
            b".." => drop(resolved.pop()),
            // The resolved path has no links, so that the call stays within the root.
            _ => match rustix::fs::readlinkat(root, resolved.join(&part), Vec::new()) {
                Ok(target) => rest.extend(
                    Path::new(OsStr::from_bytes(target.as_bytes())).iter().rev().map(OsStr::to_owned),
                ),
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => resolved.push(part),
                Err(error) => return Err(error.into()),
            },
        }
    }
    Err(invalid("too many symbolic links"))
}

/// Reopens a directory below an `O_PATH` descriptor for reading.
fn reopen(dir: &OwnedFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(dir, name, flags, Mode::empty())?)
}

fn target(member: &Member) -> io::Result<&OsStr> {
    if member.link.is_empty() {
        Err(invalid("link without target"))
    } else {
        Ok(OsStr::from_bytes(&member.link))
    }
}

fn is_whiteout(stat: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// Creates a whiteout, which hides the name in lower layers. It never affects entries of this layer, before
/// or after it.
fn create_whiteout(dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
    if name.is_empty() || name == "." || name == ".." {
        return Err(invalid("whiteout without a name"));
    }
    match rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(rustix::io::Errno::NOENT) => {
            Ok(rustix::fs::mknodat(dir, name, FileType::CharacterDevice, Mode::empty(), 0)?)
        }
        Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {
            mark_opaque(&reopen(dir, name)?)
        }
        other => Ok(other.map(drop)?),
    }
}

/// Creates a FIFO or device node. A container can open only the devices of its list.
fn create_special(dir: &OwnedFd, name: &OsStr, member: &Member) -> io::Result<()> {
    let kind = match member.kind {
        EntryType::Fifo => FileType::Fifo,
        // Only root can create devices other than whiteouts. An empty file still hides lower layers and can be linked.
        kind if is_rootless_node() && (kind, member.device) != (EntryType::Char, (0, 0)) => {
            FileType::RegularFile
        }
        EntryType::Char => FileType::CharacterDevice,
        _ => FileType::BlockDevice,
    };
    let device = rustix::fs::makedev(member.device.0, member.device.1);
    rustix::fs::mknodat(dir, name, kind, Mode::from_raw_mode(member.mode), device)?;
    apply_by_name(dir, name, member, true)
}

#[cfg(test)]
mod tests;
