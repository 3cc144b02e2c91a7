//! Encryption of backups in the format of age (<https://age-encryption.org/v1>), for one X25519 key.
//!
//! Servers have only the public key: a stolen disk or configuration file does not decrypt earlier backups.
//! The program `age` decrypts these files, too.
//!
//! Users see the errors of this module, not the translated ones of the crate `age`.

mod keys;

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

use age::stream::StreamWriter;
use futures::{StreamExt, TryStreamExt};
use tokio_util::compat::FuturesAsyncReadCompatExt;
use tokio_util::io::ReaderStream;

use crate::storage::Content;
pub use keys::{InvalidKey, PrivateKey, PublicKey};

/// First line of an encrypted file.
pub const MAGIC: &str = "age-encryption.org/v1\n";
/// Size of the chunks that age encrypts.
const CHUNK_BYTES: usize = 64 << 10;
/// Limit of a header. It suffices for thousands of recipients.
const HEADER_BYTES: usize = 1 << 20;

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

/// Encrypts a stream of bytes.
pub struct Encryptor {
    writer: StreamWriter<Output>,
    encrypted: mpsc::Receiver<Vec<u8>>,
}

/// Passes the encrypted bytes on while `age` owns the writer.
struct Output(mpsc::Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Encryptor {
    pub fn new(key: &PublicKey) -> io::Result<Encryptor> {
        let encryptor = age::Encryptor::with_recipients([key.recipient()].into_iter())
            .map_err(|_| io::Error::other(InvalidKey::Public))?;
        let (sender, encrypted) = mpsc::channel();
        Ok(Encryptor { writer: encryptor.wrap_output(Output(sender))?, encrypted })
    }

    /// Encrypts more bytes, and returns the next ones of the file.
    pub fn push(&mut self, plain: &[u8]) -> Vec<u8> {
        self.writer.write_all(plain).expect("the receiver exists");
        Vec::from_iter(self.encrypted.try_iter()).concat()
    }

    /// Returns the last bytes of the file.
    pub fn finish(self) -> Vec<u8> {
        self.writer.finish().expect("the receiver exists");
        Vec::from_iter(self.encrypted.try_iter()).concat()
    }
}

/// Marks an error of the storage on its way through `age`, whose own errors have the same type.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Unreadable(io::Error);

/// Returns the decrypted content. Errors, also those of the stream, are the storage's, or contain a [`DecryptError`].
pub async fn decrypt(content: Content, keys: &[PrivateKey]) -> io::Result<Content> {
    let is_in_header = Arc::new(AtomicBool::new(true));
    let file = limit_header(content, is_in_header.clone()).into_async_read();
    let decryptor = age::Decryptor::new_async_buffered(file).await.map_err(header_error)?;
    is_in_header.store(false, Ordering::Relaxed);
    let identities = keys.iter().map(|key| &key.0 as &dyn age::Identity);
    let plain = decryptor.decrypt_async(identities).map_err(header_error)?;
    Ok(ReaderStream::with_capacity(plain.compat(), CHUNK_BYTES).map_err(content_error).boxed())
}

/// Fails if the header exceeds its limit: the crate would keep one of any size in memory.
fn limit_header(content: Content, is_in_header: Arc<AtomicBool>) -> Content {
    let mut read_bytes = 0;
    let parts = content.map(move |part| {
        let part = part.map_err(|error| io::Error::other(Unreadable(error)))?;
        if read_bytes > HEADER_BYTES && is_in_header.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        read_bytes += part.len();
        Ok(part)
    });
    parts.boxed()
}

fn header_error(error: age::DecryptError) -> io::Error {
    match error {
        age::DecryptError::Io(error) => content_error(error),
        age::DecryptError::NoMatchingKeys => io::Error::other(DecryptError::WrongKey),
        _ => io::Error::other(DecryptError::Damaged),
    }
}

fn content_error(error: io::Error) -> io::Error {
    match error.downcast() {
        Ok(Unreadable(error)) => error,
        Err(_) => io::Error::other(DecryptError::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const TAG_BYTES: usize = 16;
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

    #[tokio::test]
    async fn an_endless_header_is_refused() {
        let line = futures::stream::repeat_with(|| Ok(vec![b'a'; CHUNK_BYTES].into()));
        let file = futures::stream::iter([Ok(format!("{MAGIC}-> ").into())]).chain(line);
        let error = decrypt(file.boxed(), &[]).await.err().unwrap();
        assert_eq!(error.downcast::<DecryptError>().unwrap(), DecryptError::Damaged);
    }

    #[test]
    fn a_key_of_low_order_is_refused() {
        let text = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age"), &[0; 32]).unwrap();
        assert_eq!(text.parse::<PublicKey>(), Err(InvalidKey::Public));
    }

    #[tokio::test]
    async fn a_failure_of_the_storage_is_not_taken_for_damage() {
        let keys = [PrivateKey::generate()];
        let file = seal(&[5; 2000], &keys[0], 1000);
        for length in [30, 1000] {
            let parts = [Ok(file[..length].to_vec().into()), Err(io::ErrorKind::UnexpectedEof.into())];
            let read =
                async { decrypt(futures::stream::iter(parts).boxed(), &keys).await?.try_collect().await };
            let read: io::Result<Vec<_>> = read.await;
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "after {length} bytes");
        }
    }

    #[test]
    fn keys_have_the_text_of_age() {
        let file = PrivateKey::generate().to_file_text() + KEY;
        let key = &PrivateKey::from_file_text(&file).unwrap()[1];
        assert!(key.to_file_text().lines().all(|line| KEY.contains(line)));
        assert_eq!(key.public().to_string().parse(), Ok(key.public()));
        assert_eq!(PrivateKey::from_file_text(&KEY.to_lowercase()).unwrap()[0].public(), key.public());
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
