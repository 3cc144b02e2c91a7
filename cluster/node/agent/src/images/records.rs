//! Image pull credential verification: pods may use an image that is present on the node only if they could pull it
//! themselves. By default, images that this agent did not pull are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use base::atomic_file::{self, Durability, FileMode};
use parking_lot::Mutex;
use runtime::ImageInfo;
use serde::{Deserialize, Serialize};

use super::keyring::Source;

/// Largest number of credential sources remembered for an image.
const MAX_SOURCES: usize = 100;

/// Images that pods may use without a credential for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// All images.
    NeverVerify,
    /// Images that were not pulled for pods, for example imported ones.
    #[default]
    NeverVerifyPreloadedImages,
    /// Images of the listed repositories. `registry.example/team/*` matches everything below.
    NeverVerifyAllowlistedImages(Vec<String>),
    /// No image.
    AlwaysVerify,
}

impl Verification {
    fn is_required(&self, repository: &str, pulled: bool) -> bool {
        match self {
            Verification::NeverVerify => false,
            Verification::NeverVerifyPreloadedImages => pulled,
            Verification::NeverVerifyAllowlistedImages(allowed) => {
                !allowed.iter().any(|pattern| match pattern.strip_suffix('*') {
                    Some(beginning) => repository.starts_with(beginning),
                    None => repository == pattern,
                })
            }
            Verification::AlwaysVerify => true,
        }
    }
}

/// Content of the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PullRecords {
    /// Number of pulls in progress, by image name. If the agent ends before a pull is recorded, its image counts as
    /// pulled with an unknown credential.
    intents: BTreeMap<String, u32>,
    /// Sources of the accepted credentials, by image id and repository.
    pulled: BTreeMap<String, BTreeMap<String, Vec<Source>>>,
}

/// Image name requested by a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRef {
    /// Full name: `docker.io/library/busybox:latest`.
    pub name: String,
    /// Without tag and digest.
    pub repository: String,
}

impl ImageRef {
    /// Returns `None` if the name is invalid.
    pub fn parse(image: &str) -> Option<ImageRef> {
        let name = runtime::image::normalize(image);
        let repository = runtime::image::repository(image);
        Some(ImageRef { name: name.ok()?, repository: repository.ok()? })
    }

    /// Returns whether the image has a name of this repository. A pod may also have referred to it by its id.
    fn matches(&self, image: &ImageInfo) -> bool {
        let rest =
            |name: &String| name.strip_prefix(&self.repository).map(|rest| rest.starts_with([':', '@']));
        image.names.iter().chain(&image.digests).any(|name| rest(name) == Some(true))
    }
}

/// Records of the agent's pulls, by which the credentials of pods are verified.
pub struct ImageRecords {
    path: PathBuf,
    verification: Verification,
    records: Mutex<PullRecords>,
}

impl ImageRecords {
    /// Reads the file at `path`. A missing file counts as empty.
    pub fn open(path: &Path, verification: Verification) -> io::Result<ImageRecords> {
        let records = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => PullRecords::default(),
            Err(e) => return Err(e),
        };
        Ok(ImageRecords { path: path.to_owned(), verification, records: Mutex::new(records) })
    }

    /// Recovers from pulls during which a previous agent ended.
    pub fn recover(&self, present: &[ImageInfo]) -> io::Result<()> {
        self.change(|records| {
            let intents = std::mem::take(&mut records.intents);
            for image in present {
                let names =
                    image.names.iter().chain(&image.digests).filter(|name| intents.contains_key(*name));
                for image_ref in names.filter_map(|name| ImageRef::parse(name)) {
                    records
                        .pulled
                        .entry(image.id.clone())
                        .or_default()
                        .entry(image_ref.repository)
                        .or_default();
                }
            }
            !intents.is_empty()
        })
    }

    /// Returns whether a pod with these credentials may use a present image by that name. A name that others gave to
    /// the image does not count as pulled, even if the agent pulled the same image by another name.
    pub fn may_use(&self, image: &ImageInfo, image_ref: &ImageRef, credentials: &[Source]) -> bool {
        let records = self.records.lock();
        let known = records.pulled.get(&image.id);
        let accepted = known.and_then(|by_repository| by_repository.get(&image_ref.repository));
        let pulled = accepted.is_some()
            || (known.is_some() && !image_ref.matches(image))
            || records.intents.contains_key(&image_ref.name);
        if !self.verification.is_required(&image_ref.repository, pulled) {
            return true;
        }
        accepted.is_some_and(|accepted| {
            accepted.iter().any(|a| *a == Source::Node || credentials.iter().any(|c| same(a, c)))
        })
    }

    /// Returns whether all pods may use an image that an administrator has provided under this name.
    pub fn may_use_preloaded(&self, image_ref: &ImageRef) -> bool {
        !self.verification.is_required(&image_ref.repository, false)
    }

    /// Returns whether the agent has pulled the image. Others were imported, or pulled by other software.
    pub fn was_pulled(&self, image_id: &str) -> bool {
        self.records.lock().pulled.contains_key(image_id)
    }

    /// Records the start of a pull.
    pub fn begin(&self, image_ref: &ImageRef) -> io::Result<()> {
        self.change(|records| {
            *records.intents.entry(image_ref.name.clone()).or_default() += 1;
            true
        })
    }

    /// Records the end of a pull: image id and accepted credential, or `None` if it failed.
    pub fn end(&self, image_ref: &ImageRef, pulled: Option<(&str, Source)>) -> io::Result<()> {
        self.change(|records| {
            if let Some(count) = records.intents.get_mut(&image_ref.name) {
                *count -= 1;
            }
            records.intents.retain(|_, count| *count > 0);
            if let Some((id, source)) = pulled {
                let repositories = records.pulled.entry(id.to_owned()).or_default();
                let sources = repositories.entry(image_ref.repository.clone()).or_default();
                if !sources.contains(&source) {
                    // The current credential of a Secret replaces its former one.
                    sources.retain(|old| !same_object(old, &source));
                    sources.truncate(MAX_SOURCES - 1);
                    sources.insert(0, source);
                }
            }
            true
        })
    }

    /// Removes the records of images that no longer exist.
    pub fn keep(&self, present: &BTreeSet<String>) -> io::Result<()> {
        self.change(|records| {
            let before = records.pulled.len();
            records.pulled.retain(|id, _| present.contains(id));
            records.pulled.len() != before
        })
    }

    /// Writes changes, without waiting for the disk: after a power failure, a pod may have to present its credential
    /// again, or an image that was just pulled may count as preloaded.
    fn change(&self, change: impl FnOnce(&mut PullRecords) -> bool) -> io::Result<()> {
        let mut records = self.records.lock();
        if !change(&mut records) {
            return Ok(());
        }
        atomic_file::write(
            &self.path,
            serde_json::to_vec(&*records)?,
            FileMode::Private,
            Durability::BestEffort,
        )
    }
}

/// Returns whether both are the same credential, regardless of the object, or the same object, regardless of its
/// current content.
fn same(accepted: &Source, offered: &Source) -> bool {
    let hash = |source: &Source| match source {
        Source::Secret { credential_hash, .. } => Some(credential_hash.clone()),
        _ => None,
    };
    accepted == offered
        || same_object(accepted, offered)
        || (hash(accepted).is_some() && hash(accepted) == hash(offered))
}

fn same_object(a: &Source, b: &Source) -> bool {
    match (a, b) {
        (
            Source::Secret { namespace, name, uid, .. },
            Source::Secret { namespace: other_namespace, name: other_name, uid: other_uid, .. },
        ) => (namespace, name, uid) == (other_namespace, other_name, other_uid),
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(name: &str, hash: &str) -> Source {
        let [namespace, uid] = ["ns", name].map(str::to_owned);
        Source::Secret { namespace, name: name.to_owned(), uid, credential_hash: hash.to_owned() }
    }

    fn image_ref(name: &str) -> ImageRef {
        ImageRef::parse(name).unwrap()
    }

    fn image(id: &str, names: &[&str]) -> ImageInfo {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        ImageInfo { id: id.to_owned(), names, ..ImageInfo::default() }
    }

    #[test]
    fn images_are_available_to_pods_that_could_pull_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pulls.json");
        let records = ImageRecords::open(&path, Verification::default()).unwrap();
        let new = image("new", &["r.io/a:1"]);
        assert!(records.may_use(&new, &image_ref("r.io/a:1"), &[]), "it was not pulled for a pod");
        records.begin(&image_ref("r.io/a:1")).unwrap();
        assert!(!records.may_use(&new, &image_ref("r.io/a:1"), &[]), "it may have been pulled just now");
        records.end(&image_ref("r.io/a:1"), Some(("private", secret("s", "1")))).unwrap();
        records.end(&image_ref("r.io/b"), Some(("public", Source::Node))).unwrap();
        records.begin(&image_ref("r.io/cut:1")).unwrap();
        let records = ImageRecords::open(&path, Verification::default()).unwrap();
        let private = image("private", &["r.io/a:1", "r.io/imported:1"]);
        let public = image("public", &["r.io/b:latest"]);
        let cut = image("cut", &["r.io/cut:1"]);
        records.recover(&[private.clone(), public.clone(), cut.clone()]).unwrap();
        let account =
            |uid: &str| Source::ServiceAccount { namespace: "ns".into(), name: "sa".into(), uid: uid.into() };
        records.end(&image_ref("r.io/c"), Some(("of-account", account("1")))).unwrap();
        let of_account = image("of-account", &["r.io/c:latest"]);
        for (image, name, offered, expected) in [
            (&private, "r.io/a:1", vec![], false),
            (&private, "r.io/a:1", vec![secret("s", "1")], true),
            (&private, "r.io/a:1", vec![secret("other", "1")], true),
            (&private, "r.io/a:1", vec![secret("s", "changed")], true),
            (&private, "r.io/a:1", vec![secret("other", "2")], false),
            (&private, "r.io/imported:1", vec![], true),
            (&private, "by-its-id", vec![], false),
            (&public, "r.io/b", vec![], true),
            (&cut, "r.io/cut:1", vec![secret("s", "1")], false),
            (&of_account, "r.io/c", vec![account("1")], true),
            (&of_account, "r.io/c", vec![account("2")], false),
        ] {
            assert_eq!(records.may_use(image, &image_ref(name), &offered), expected, "{name} {offered:?}");
        }
        records.keep(&BTreeSet::from(["public".to_owned()])).unwrap();
        let anew = records.may_use(&private, &image_ref("r.io/a:1"), &[]);
        assert!(anew, "it was gone: who brought it back is another matter");
    }

    #[test]
    fn verification_policies() {
        let allowed = Verification::NeverVerifyAllowlistedImages(vec!["r/a".into(), "r/team/*".into()]);
        for (verification, repository, pulled, expected) in [
            (Verification::NeverVerify, "r/a", true, false),
            (Verification::NeverVerifyPreloadedImages, "r/a", true, true),
            (Verification::NeverVerifyPreloadedImages, "r/a", false, false),
            (allowed.clone(), "r/a", true, false),
            (allowed.clone(), "r/team/b", true, false),
            (allowed, "r/ab", false, true),
            (Verification::AlwaysVerify, "r/a", false, true),
        ] {
            assert_eq!(
                verification.is_required(repository, pulled),
                expected,
                "{verification:?} {repository}"
            );
        }
    }
}
