//! Reads the directory, and applies the files that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use api::json::Value;
use client::{EventType, Recorder};
use tokio::time::Instant;

use crate::files::Stamp;
use crate::objects::{self, FIELD_MANAGER, Failures, Kinds};
use crate::record::{Entry, Version};
use crate::report::{Directory, FileState};
use crate::runs;
use terminal::errors;

/// Interval at which the directory is read. A file is applied when it has not changed for one interval.
const POLL: Duration = Duration::from_secs(1);
/// Interval at which a file is applied again, and the longest delay after a failure.
const REAPPLY: Duration = Duration::from_secs(60);

/// State of one file.
struct Tracked {
    stamp: Stamp,
    due: Instant,
    /// Delay after the next failure.
    retry: Duration,
    /// Last result that was logged.
    reported: FileState,
    objects: Digests,
}

/// Hashes of the objects of a file, by their groups and identities.
type Digests = BTreeMap<(String, String), u64>;

/// Keeps the files of a directory applied, until the future is dropped. `server`: the name of this server.
pub async fn run(client: kube::Client, directory: Directory, server: String) {
    let dir = &directory.path;
    let events = Recorder::new(client.clone(), FIELD_MANAGER, &server);
    let mut tracked: BTreeMap<String, Tracked> = BTreeMap::new();
    let mut is_readable = true;
    let mut ignored = BTreeSet::new();
    loop {
        let listed = crate::files::scan(dir);
        if let Err(error) = &listed
            && is_readable
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot read the manifests directory");
        }
        is_readable = listed.is_ok();
        let crate::files::Listing { manifests: found, ignored: others } = listed.unwrap_or_default();
        for (file, reason) in others.difference(&ignored) {
            tracing::info!(file, reason, "file in the manifests directory ignored");
        }
        ignored = others;
        directory.was_used.fetch_or(!found.is_empty(), std::sync::atomic::Ordering::Relaxed);
        tracked.retain(|name, file| found.get(name) == Some(&file.stamp));
        directory.results().retain(|name, _| tracked.contains_key(name));
        for (name, stamp) in found {
            let new = || Tracked {
                stamp,
                due: Instant::now() + POLL / 2,
                retry: POLL,
                reported: FileState::Pending,
                objects: Digests::new(),
            };
            if tracked.entry(name.clone()).or_insert_with(new).due <= Instant::now() {
                let mut objects = Digests::new();
                let result = apply_file(&client, dir.join(&name), &name, stamp, &server, &mut objects).await;
                let state = match result {
                    Ok(applied @ FileState::Applied(_)) => {
                        conflict(&tracked, &name, &objects).unwrap_or(applied)
                    }
                    other => other.unwrap_or_else(|error| FileState::Failed(errors::with_causes(&error))),
                };
                let file = tracked.get_mut(&name).expect("it was inserted");
                file.objects = objects;
                directory.results().insert(name.clone(), (stamp, state.clone()));
                let event = file.finish(&name, state);
                // Without the API, the log has to suffice.
                if let Some((kind, reason, message)) = event
                    && let Ok(map) = crate::record::read(&client).await
                {
                    events.event_for(&map, kind, reason, format!("{name}: {message}"));
                }
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns a failure if another file has one of the `objects` of `name` with other content. The two would undo each other.
fn conflict(tracked: &BTreeMap<String, Tracked>, name: &str, objects: &Digests) -> Option<FileState> {
    tracked.iter().filter(|(other, _)| *other != name).find_map(|(other, file)| {
        let differs =
            |(key, digest): &(_, &u64)| file.objects.get(*key).is_some_and(|found| found != *digest);
        let ((_, identity), _) = objects.iter().find(differs)?;
        Some(FileState::Failed(format!("{other} has {identity} with other content: keep it in one file")))
    })
}

fn digest(object: &Value) -> ((String, String), u64) {
    let group = objects::text(object, "/apiVersion").rsplit_once('/').unwrap_or_default().0;
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(api::json::to_vec(object));
    ((group.to_owned(), objects::identity(object)), hash)
}

impl Tracked {
    /// Logs the result, and schedules the next attempt. Returns the Event to record.
    fn finish(&mut self, name: &str, state: FileState) -> Option<(EventType, &'static str, String)> {
        let is_new = std::mem::replace(&mut self.reported, state.clone()) != state;
        let is_applied = matches!(state, FileState::Applied(_));
        self.retry = if is_applied { POLL } else { (2 * self.retry).min(REAPPLY) };
        self.due = Instant::now() + if is_applied { REAPPLY } else { self.retry };
        match state {
            FileState::Applied(summary) if is_new => {
                tracing::info!(file = name, summary, "manifest applied");
                Some((EventType::Normal, "Applied", summary))
            }
            FileState::Applied(_) | FileState::Pending => None,
            FileState::Failed(reason) | FileState::Invalid(reason) => {
                if is_new {
                    tracing::warn!(file = name, reason, "manifest not applied");
                }
                Some((EventType::Warning, "ApplyFailed", reason))
            }
        }
    }
}

/// Applies all objects of a file. The result has advice if some are for another product. Fills `digests`.
async fn apply_file(
    client: &kube::Client,
    path: PathBuf,
    name: &str,
    stamp: Stamp,
    server: &str,
    digests: &mut Digests,
) -> Result<FileState> {
    let text = tokio::fs::read(&path).await.map(base::config_file::to_text).context("read the file");
    let (objects, text) = match text.and_then(|text| Ok((crate::files::parse(&text)?, text))) {
        Ok(parsed) => parsed,
        Err(error) => return Ok(FileState::Invalid(errors::with_causes(&error))),
    };
    // A shell empties the file before a slow program writes it. As a version, that would run its Jobs again.
    if objects.is_empty() {
        return Ok(FileState::Applied("0 objects".to_owned()));
    }
    digests.extend(objects.iter().map(digest));
    let mut kinds = Kinds::new(client);
    let copy = Entry::new(&text, stamp.modified, server);
    let version = Version::new(client, name, &copy);
    while let Some(claim) = version.claim(copy.clone()).await? {
        let earlier = runs::find_earlier(&mut kinds, &objects, claim.origin).await?;
        match version.record(claim, earlier).await {
            // Another server has written the record meanwhile.
            Err(error) if error.downcast_ref().is_some_and(runs::is_outdated) => {}
            recorded => {
                recorded?;
                break;
            }
        }
    }
    let mut failures = Failures::default();
    for object in &objects {
        let result = match runs::runs_once(object) {
            true => runs::start_once(&mut kinds, object, &version).await,
            false => kinds.apply(object, FIELD_MANAGER).await,
        };
        failures.add(object, result);
    }
    let foreign = objects.iter().find_map(api::annotations::other_products::foreign_kinds);
    let advice = foreign
        .map_or(String::new(), |kinds| format!(". Unless {} runs: {}", kinds.controller, kinds.advice));
    let failed = if failures.has_invalid { FileState::Invalid } else { FileState::Failed };
    let count = terminal::plural::counted(objects.len(), "object", "objects");
    Ok(match failures.into_result() {
        Ok(()) => FileState::Applied(format!("{count}{advice}")),
        Err(error) => failed(format!("{error}{advice}")),
    })
}
