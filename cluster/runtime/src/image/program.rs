//! The built-in image `trireme/gateway`: the running program with its shared libraries.
//!
//! It is as large as the program, so it is made only when a pod needs it.

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr, c_int, c_void};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};

use super::builtin::{DIRECTORIES, FILES, append, config};
use super::name::ImageName;
use super::store::Store;
use crate::error::ImageError;

/// Full name of the image.
pub const NAME: &str = "docker.io/trireme/gateway:latest";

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
    store.add_image(&config, None, &[ImageName::parse(NAME)?], &[], size).map(drop)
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
