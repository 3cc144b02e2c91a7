//! The built-in image `trireme/gateway`: the running program with its shared libraries.
//!
//! It is as large as the program, so it is made only when a pod needs it.

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr, c_int, c_void};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, BufWriter, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};

use super::builtin::{DIRECTORIES, FILES, append, config};
use super::name::ImageName;
use super::store::Store;
use crate::error::ImageError;

/// Full name of the image.
pub const NAME: &str = "docker.io/trireme/gateway:latest";

/// Like [`install`], unless the file `record` shows that the store has the image. For local nodes, which start with each reset.
///
/// Invariant: only an image of the running program is kept. The record names the image and the versions of its source files,
/// so a missing, damaged or outdated record only costs the time to make the image.
pub fn install_if_changed(store: &Store, record: &Path) -> Result<(), ImageError> {
    let Ok(versions) = file_versions(libraries().into_iter().chain(["/proc/self/exe".into()])) else {
        return install(store);
    };
    let current = || store.find(NAME).map(|image| format!("{} {versions}", image.info.id));
    if std::fs::read_to_string(record).is_ok_and(|recorded| Some(recorded) == current()) {
        return Ok(());
    }
    install(store)?;
    if let Err(error) = std::fs::write(record, current().unwrap_or_default()) {
        tracing::warn!(path = %record.display(), %error, "cannot record the sources of the gateway's image");
    }
    Ok(())
}

/// Returns a text that changes when one of the files is written or replaced.
fn file_versions(paths: impl Iterator<Item = PathBuf>) -> io::Result<String> {
    let version = |file: Metadata| (file.dev(), file.ino(), file.len(), file.ctime(), file.ctime_nsec());
    let versions: io::Result<Vec<_>> = paths.map(|path| path.metadata().map(version)).collect();
    Ok(format!("{} {:?}", env!("CARGO_PKG_VERSION"), versions?))
}

/// Adds the image to the store. An image of another release loses the name.
pub fn install(store: &Store) -> Result<(), ImageError> {
    let libraries = libraries();
    let path = store.temporary_path();
    let written = write_layer(&path, &libraries);
    let (file, diff_id, size) = written.map_err(|source| ImageError::Io { path, source })?;
    let _claim = store.claim([&diff_id]);
    store.unpack_layer(&diff_id, || Ok(Box::new(BufReader::new(file))))?;
    let directories: BTreeSet<_> = libraries.iter().filter_map(|path| path.parent()?.to_str()).collect();
    let search_path = format!("LD_LIBRARY_PATH={}", Vec::from_iter(directories).join(":"));
    let config = config(&diff_id, &["/bin/trireme", "gateway"], &[&search_path])?;
    store
        .add_image(&config, None, &[ImageName::parse(NAME)?], &[], size, super::store::SyncTime::Now)
        .map(drop)
}

/// Writes the layer to an unlinked file. Returns the file, its digest and its size.
fn write_layer(path: &Path, libraries: &[PathBuf]) -> io::Result<(File, String, u64)> {
    let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
    std::fs::remove_file(path)?;
    let mut builder = tar::Builder::new(BufWriter::new(&file));
    for (directory, mode) in DIRECTORIES {
        append(&mut builder, tar::EntryType::Directory, directory, *mode, "", &[])?;
    }
    for (name, text) in FILES {
        append(&mut builder, tar::EntryType::Regular, name, 0o644, "", text.as_bytes())?;
    }
    // The link leads to the running program even if an upgrade has replaced its file.
    append_program(&mut builder, Path::new("/proc/self/exe"), Path::new("bin/trireme"))?;
    for library in libraries {
        append_program(&mut builder, library, library.strip_prefix("/").unwrap_or(library))?;
    }
    builder.into_inner()?.into_inner()?;
    let size = file.stream_position()?;
    file.rewind()?;
    let mut reader = BufReader::with_capacity(1 << 16, &file);
    let mut digest = Context::new(&SHA256);
    while let chunk @ [_, ..] = reader.fill_buf()? {
        let length = chunk.len();
        digest.update(chunk);
        reader.consume(length);
    }
    file.rewind()?;
    Ok((file, format!("sha256:{}", hex::encode(digest.finish())), size))
}

fn append_program(builder: &mut tar::Builder<impl io::Write>, source: &Path, name: &Path) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", source.display()));
    let file = File::open(source).map_err(named)?;
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o755);
    header.set_size(file.metadata()?.len());
    builder.append_data(&mut header, name, file).map_err(named)
}

/// Returns the paths under which the dynamic loader found itself and the shared libraries of this process.
fn libraries() -> Vec<PathBuf> {
    unsafe extern "C" fn collect(info: *mut libc::dl_phdr_info, _: usize, found: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid entry, and `found` is the vector below.
        let (name, found) = unsafe { ((*info).dlpi_name, &mut *found.cast::<Vec<PathBuf>>()) };
        if !name.is_null() {
            // SAFETY: the name is a C string.
            found.push(OsStr::from_bytes(unsafe { CStr::from_ptr(name) }.to_bytes()).into());
        }
        0
    }
    let mut found: Vec<PathBuf> = Vec::new();
    // SAFETY: the callback uses the pointer only during this call.
    unsafe { libc::dl_iterate_phdr(Some(collect), (&raw mut found).cast()) };
    // The first entry is the program; the vDSO has no path.
    found.into_iter().skip(1).filter(|path| path.is_absolute()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_has_another_version() {
        let dir = tempfile::tempdir().unwrap();
        let [program, next] = ["program", "next"].map(|name| dir.path().join(name));
        let version = || file_versions(std::iter::once(program.clone())).unwrap();
        std::fs::write(&program, "1").unwrap();
        let before = version();
        std::fs::write(&next, "2").unwrap();
        assert_eq!(version(), before);
        std::fs::rename(next, &program).unwrap();
        assert_ne!(version(), before);
    }
}
