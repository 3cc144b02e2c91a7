//! Watch guarantee "bookmarkable": all events up to the revision of a progress notice were delivered before it, and the
//! revisions of notices never go back.

use super::facts::{Facts, Item};

pub fn check(facts: &Facts) -> Vec<String> {
    let mut broken = Vec::new();
    for watch in &facts.watches {
        let mut notified = 0;
        for item in &watch.items {
            match item {
                Item::Progress(revision) if *revision < notified => {
                    broken.push(format!("{}: progress notice {revision} after {notified}", watch.name()));
                }
                Item::Progress(revision) => notified = *revision,
                Item::Event(event) if event.revision <= notified => {
                    let name = watch.name();
                    let revision = event.revision;
                    broken.push(format!("{name}: event of {revision} after the progress notice {notified}"));
                }
                Item::Event(_) => {}
            }
        }
    }
    broken
}
