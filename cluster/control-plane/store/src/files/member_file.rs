//! Member file: records which member a data directory belongs to, and how often it was opened.

use serde::{Deserialize, Serialize};

use crate::common::codec;
use crate::common::member::MemberId;
use crate::disk::disk_space::{DiskSpaceMonitor, is_full};
use crate::disk::{self, Disk, Layout};
use crate::error::OpenError;

/// Format of the member file.
const MEMBER_VERSION: u8 = 1;

/// Owner of a data directory, and the number of times it was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberFile {
    pub id: MemberId,
    /// Random number that identifies the directory, created with it.
    pub directory_id: u64,
    pub boot: u64,
    check: u32,
}

impl MemberFile {
    pub(crate) fn new(id: MemberId) -> MemberFile {
        MemberFile { id, directory_id: rand::random(), boot: 0, check: 0 }
    }

    /// Reads the member file; `None` if the directory is empty.
    pub(crate) fn read(disk: &dyn Disk, layout: &Layout) -> Result<Option<MemberFile>, OpenError> {
        let path = layout.member();
        let bytes = disk::read_all(disk, &path).map_err(OpenError::io("read", &path))?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let member: MemberFile = codec::decode_versioned(&bytes, MEMBER_VERSION)
            .map_err(|error| OpenError::undecodable(&path, 0, &error))?;
        if member.check != member.checksum() {
            return Err(OpenError::Damaged { path, offset: 0, problem: "checksum mismatch".to_owned() });
        }
        Ok(Some(member))
    }

    /// Writes the member file.
    pub(crate) fn write(mut self, disk: &dyn Disk, layout: &Layout) -> Result<MemberFile, OpenError> {
        self.check = self.checksum();
        let path = layout.member();
        disk::replace(disk, &path, &self.bytes()).map_err(OpenError::io("write", &path))?;
        Ok(self)
    }

    /// Checks that the directory belongs to this member, and increments its start counter.
    pub(crate) fn record_start(
        disk: &dyn Disk,
        layout: &Layout,
        id: MemberId,
        disk_space: &DiskSpaceMonitor,
    ) -> Result<MemberFile, OpenError> {
        let mut member = MemberFile::read(disk, layout)?.unwrap_or_else(|| MemberFile::new(id));
        if member.id != id {
            let path = layout.root.clone();
            return Err(OpenError::ForeignDirectory { path, found: member.id, expected: id });
        }
        member.boot += 1;
        member.check = member.checksum();
        let path = layout.member();
        let bytes = member.bytes();
        let written = disk_space.retry_if_full(|| match disk::replace(disk, &path, &bytes) {
            // The content never gets shorter, and is within one sector, which a disk writes atomically.
            Err(error) if is_full(&error) && member.boot > 1 => {
                let file = disk.open(&path)?;
                file.write_at(&bytes, 0).and_then(|()| file.sync())
            }
            replaced => replaced,
        });
        written.map(|()| member).map_err(OpenError::io("write", &path))
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::encode_versioned_into(MEMBER_VERSION, self, &mut bytes);
        bytes
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(&codec::encode(&(self.id, self.directory_id, self.boot)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_bytes_stay_what_they_are() {
        let member = MemberFile { id: 7, directory_id: 300, boot: 2, check: 0 };
        let member = MemberFile { check: member.checksum(), ..member };
        assert_eq!(hex::encode(member.bytes()), "0107fb2c0102fc425527e3");
    }
}
