//! Watches with decrypted objects.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use store::WatchEnd;

use super::item::{Event, WatchItem};
use super::renewals::RenewalWatch;
use crate::encryption::Vault;

/// Stream of every event after a revision, once and in order. It must not be polled after an error.
pub struct WatchStream {
    raw: store::WatchStream,
    vault: Arc<Vault>,
    renewals: Option<Box<RenewalWatch>>,
}

impl WatchStream {
    pub(super) fn new(raw: store::WatchStream, vault: Arc<Vault>) -> Self {
        Self { raw, vault, renewals: None }
    }

    pub(super) fn with_renewals(self, renewals: RenewalWatch) -> Self {
        Self { renewals: Some(Box::new(renewals)), ..self }
    }

    /// See [`store::WatchStream::set_progress_interval`].
    pub fn set_progress_interval(&mut self, interval: Option<Duration>) {
        self.raw.set_progress_interval(interval);
    }

    /// See [`store::WatchStream::drained_revision`]. Returns `None` for a watch with renewals, which holds events back.
    pub fn drained_revision(&self) -> Option<store::Revision> {
        self.renewals.is_none().then(|| self.raw.drained_revision())
    }

    /// See [`store::WatchStream::wake_only_for`].
    pub fn wake_only_for(&self, is_wanted: impl Fn(&Event) -> bool + Send + Sync + 'static) {
        let vault = self.vault.clone();
        self.raw.wake_only_for(move |raw| is_wanted(&Event::from_raw(raw.clone(), &vault)));
    }

    /// See [`store::WatchStream::is_within_revision`].
    pub fn is_within_revision(&self) -> bool {
        self.raw.is_within_revision()
            || self.renewals.as_deref().is_some_and(RenewalWatch::is_within_revision)
    }

    /// See [`store::WatchStream::start_queueing`].
    pub fn start_queueing(&mut self) {
        self.raw.start_queueing();
        if let Some(renewals) = &mut self.renewals {
            renewals.start_queueing();
        }
    }

    /// See [`store::WatchStream::repeat_start_revision`].
    pub fn repeat_start_revision(&mut self) {
        self.raw.repeat_start_revision();
        if let Some(renewals) = &mut self.renewals {
            renewals.repeat_start_revision();
        }
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchItem, WatchEnd>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { raw, vault, renewals } = self.get_mut();
        match renewals {
            Some(renewals) => renewals.poll(raw, cx).map(Some),
            None => raw.poll_next_unpin(cx).map_ok(|item| WatchItem::new(item, vault)),
        }
    }
}
