//! Encryption of backups in the format of age (<https://age-encryption.org/v1>), for one X25519 key.
//!
//! Servers have only the public key: a stolen disk or configuration file does not decrypt earlier backups.
//! The program `age` decrypts these files, too.
//!
//! The crate `age` has no features that leave out its translations and post-quantum keys, which make up 40 packages. So the
//! format is here, on the primitives of ring and x25519-dalek. The tests compare it with the program.
//!
//! - `keys`: key pairs and their text; `header`: the file key; this file: the chunks of the content

mod header;
mod keys;

use std::io;

use bytes::Bytes;
use futures::StreamExt;
use ring::aead::{Aad, LessSafeKey, Nonce};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::StreamReader;

use crate::storage::Content;
use header::FileKey;
pub use keys::{InvalidKey, PrivateKey, PublicKey};

/// First line of an encrypted file.
pub const MAGIC: &str = "age-encryption.org/v1\n";
/// Size of each chunk but the last, without its tag.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// Limit of a header. It suffices for thousands of recipients.
const HEADER_BYTES: u64 = 1 << 20;

/// Reason why a backup cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The file key is encrypted for other keys.
    #[error(
        "the backup is encrypted for another key: set --key-file to the private key of its --backup-public-key, or without one to the backup.key of its servers"
    )]
    WrongKey,
    /// A part was changed, or the end is missing.
    #[error("the backup is damaged or truncated: decryption failed")]
    Damaged,
}

/// The key of the content, and the position in it. A nonce has the number of its chunk, and marks the last one.
struct Chunks {
    key: LessSafeKey,
    count: u64,
}

impl Chunks {
    fn new(file_key: &FileKey, salt: &[u8; 16]) -> Chunks {
        Chunks { key: header::derive_key(file_key, salt, "payload"), count: 0 }
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.count.to_be_bytes());
        nonce[11] = is_last.into();
        self.count += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts a stream of bytes.
pub struct Encryptor {
    chunks: Chunks,
    /// The chunk that is being filled. A full one stays here until more bytes show that it is not the last.
    plain: Vec<u8>,
    encrypted: Vec<u8>,
}

impl Encryptor {
    pub fn new(key: &PublicKey) -> io::Result<Encryptor> {
        let (file_key, salt) = (keys::random(), keys::random());
        let header = header::write(&file_key, key).ok_or_else(|| io::Error::other(InvalidKey::Public))?;
        let encrypted = [header.as_bytes(), &salt[..]].concat();
        Ok(Encryptor { chunks: Chunks::new(&file_key, &salt), plain: Vec::new(), encrypted })
    }

    /// Encrypts more bytes, and returns the next ones of the file.
    pub fn push(&mut self, mut plain: &[u8]) -> Vec<u8> {
        while !plain.is_empty() {
            if self.plain.len() == CHUNK_BYTES {
                self.seal(false);
            }
            let (first, rest) = plain.split_at(plain.len().min(CHUNK_BYTES - self.plain.len()));
            self.plain.extend_from_slice(first);
            plain = rest;
        }
        std::mem::take(&mut self.encrypted)
    }

    /// Returns the last bytes of the file.
    pub fn finish(mut self) -> Vec<u8> {
        self.seal(true);
        self.encrypted
    }

    fn seal(&mut self, is_last: bool) {
        let nonce = self.chunks.next_nonce(is_last);
        self.chunks
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.plain)
            .expect("a chunk is small");
        self.encrypted.append(&mut self.plain);
    }
}

/// Returns the decrypted content. Errors, also those of the stream, are the storage's, or contain a [`DecryptError`].
pub async fn decrypt(content: Content, keys: &[PrivateKey]) -> io::Result<Content> {
    let mut file = StreamReader::new(content.fuse());
    let file_key = header::read(&read_header(&mut file).await?, keys).map_err(io::Error::other)?;
    let mut salt = Vec::new();
    (&mut file).take(16).read_to_end(&mut salt).await?;
    let chunks = Chunks::new(&file_key, &salt.try_into().map_err(|_| damaged())?);
    let content = futures::stream::try_unfold(Some((file, chunks)), |state| async move {
        let Some((mut file, mut chunks)) = state else { return Ok(None) };
        let (plain, is_last) = read_chunk(&mut file, &mut chunks).await?;
        Ok(Some((plain, (!is_last).then_some((file, chunks)))))
    });
    Ok(content.fuse().boxed())
}

/// Returns the lines up to that of the MAC.
async fn read_header(file: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut limited = file.take(HEADER_BYTES);
    let mut header = Vec::new();
    loop {
        let start = header.len();
        if limited.read_until(b'\n', &mut header).await? == 0 {
            return Err(damaged());
        }
        if header[start..].starts_with(b"--- ") {
            return Ok(header);
        }
    }
}

/// Returns the next chunk, and whether it is the last. A file that ends after any other one is truncated.
async fn read_chunk(
    file: &mut (impl AsyncBufRead + Unpin),
    chunks: &mut Chunks,
) -> io::Result<(Bytes, bool)> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
    file.take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(&mut chunk).await?;
    let is_last = file.fill_buf().await?.is_empty();
    let nonce = chunks.next_nonce(is_last);
    let length = chunks.key.open_in_place(nonce, Aad::empty(), &mut chunk).map_err(|_| damaged())?.len();
    chunk.truncate(length);
    Ok((chunk.into(), is_last))
}

fn damaged() -> io::Error {
    io::Error::other(DecryptError::Damaged)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use futures::TryStreamExt;

    use super::*;

    /// Made by age-keygen.
    const KEY: &str = "# created: 2021-01-02T15:30:45+01:00\r\n# public key: age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa\r\nAGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33\r\n";

    async fn open(file: &[u8], key: &PrivateKey) -> Result<Vec<u8>, DecryptError> {
        let parts: Vec<_> = file.chunks(4097).map(|part| Ok(part.to_vec().into())).collect();
        let read = async {
            let keys = [PrivateKey::generate(), key.clone()];
            decrypt(futures::stream::iter(parts).boxed(), &keys).await?.map_ok(Vec::from).try_concat().await
        };
        read.await.map_err(|error: io::Error| error.downcast().unwrap())
    }

    fn seal(plain: &[u8], key: &PrivateKey, part_bytes: usize) -> Vec<u8> {
        let mut encryptor = Encryptor::new(&key.public()).unwrap();
        let start: Vec<u8> = plain.chunks(part_bytes).flat_map(|part| encryptor.push(part)).collect();
        [start, encryptor.finish()].concat()
    }

    #[tokio::test]
    async fn the_program_age_reads_and_writes_the_same_files() {
        let dir = tempfile::tempdir().unwrap();
        let age = |input: &[u8], arguments: &[&str]| {
            std::fs::write(dir.path().join("input"), input).unwrap();
            let mut age = Command::new(test_support::debian::program("age", "age"));
            let output = age.current_dir(&dir).args(arguments).arg("input").output().unwrap();
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        let key = PrivateKey::generate();
        std::fs::write(dir.path().join("key"), key.to_file_text()).unwrap();
        let [other, own] =
            [PrivateKey::generate(), key.clone()].map(|key| format!("--recipient={}", key.public()));
        for length in
            [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES, 257 * CHUNK_BYTES]
        {
            let plain = b"0123456".repeat(length / 7 + 1)[..length].to_vec();
            for part_bytes in [999, CHUNK_BYTES, usize::MAX] {
                let file = seal(&plain, &key, part_bytes);
                assert!(
                    age(&file, &["--decrypt", "--identity=key"]) == plain,
                    "{length} in parts of {part_bytes}"
                );
            }
            assert!(open(&age(&plain, &[&other, &own, &other]), &key).await == Ok(plain), "{length}");
        }
    }

    /// Its header also has a stanza of a random type.
    #[tokio::test]
    async fn a_file_of_release_0_4_is_decrypted() {
        let file = hex::decode(concat!(
            "6167652d656e6372797074696f6e2e6f72672f76310a2d3e205832353531392072527238634c65634a78726648714837",
            "563948557772507250492f766b38524c6752462b474138657179300a2f50624c467175653035573159514e73476e5536",
            "514e7a7778733254546d6f6e58364458387948436251550a2d3e207153593b2d677265617365202267205b20674a6624",
            "3a0a4f656b2b50410a2d2d2d204e726a7449433378673530497177316147455842474f6a45774d7a61794474416e4c77",
            "57486b726c4271410a494506fea6d0e1bcadb02c5aa4f1028a53def06c21af161b41b565674377427c7312ee5e7b6587",
            "b155572ea6c591",
        )).unwrap();
        assert_eq!(
            open(&file, &PrivateKey::from_file_text(KEY).unwrap()[0]).await.unwrap(),
            b"written by 0.4"
        );
    }

    #[test]
    fn a_key_of_low_order_is_refused() {
        assert!(Encryptor::new(&PublicKey([0; 32].into())).is_err());
    }

    #[test]
    fn keys_have_the_text_of_age() {
        let file = PrivateKey::generate().to_file_text() + KEY;
        let key = &PrivateKey::from_file_text(&file).unwrap()[1];
        assert!(key.to_file_text().lines().all(|line| KEY.contains(line)));
        assert_eq!(key.public().to_string().parse(), Ok(key.public()));
        assert_eq!("age1x".parse::<PublicKey>(), Err(InvalidKey::Public));
        assert!(PrivateKey::from_file_text("# nothing\n").is_err());
    }

    #[tokio::test]
    async fn a_file_of_release_0_2_is_decrypted() {
        let file = hex::decode(concat!(
            "6167652d656e6372797074696f6e2e6f72672f76310a2d3e205832353531392061466236766475416755314c59306c58",
            "355275673266367a5355524e6b7a46504b6352545649435535476f0a656f6a557645696b536b744c596c726b72687a42",
            "4f55524264476d676c542f43476c4254435271744772550a2d2d2d205a62443375643938456c396a6c66544948596d4d",
            "4978526e65465a375556304d6d54336c352b5059634c380a63eb7a6d4c3008f81f72741d24d8a005911063d60d6d4185",
            "e3df6983ef571deecb5ae1bf2a6a648d52e824c443e9",
        )).unwrap();
        assert_eq!(
            open(&file, &PrivateKey::from_file_text(KEY).unwrap()[0]).await.unwrap(),
            b"written by 0.2"
        );
    }

    #[tokio::test]
    async fn changes_truncation_and_other_keys_are_detected() {
        let key = PrivateKey::generate();
        let plain = vec![5; 2 * CHUNK_BYTES + 100];
        let file = seal(&plain, &key, 1000);
        assert!(open(&file, &key).await == Ok(plain));
        assert_eq!(open(&file, &PrivateKey::generate()).await, Err(DecryptError::WrongKey));
        let whole_chunks = file.len() - 116;
        for length in [30, 100, 1000, whole_chunks, file.len() - 1] {
            assert_eq!(
                open(&file[..length], &key).await.err(),
                Some(DecryptError::Damaged),
                "truncated to {length}"
            );
        }
        let [first, second] = [2, 1].map(|back| whole_chunks - back * (CHUNK_BYTES + TAG_BYTES));
        let swapped =
            [&file[..first], &file[second..whole_chunks], &file[first..second], &file[whole_chunks..]];
        for changed in [swapped.concat(), [&file[..], &[0]].concat()] {
            assert_eq!(open(&changed, &key).await.err(), Some(DecryptError::Damaged));
        }
        for at in [0, 40, 100, 180, 130, 1000, 70_000, file.len() - 1] {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(open(&changed, &key).await.is_err(), "changed at {at}");
        }
    }
}
