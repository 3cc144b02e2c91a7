//! Dispatches new events to the watchers.

use std::sync::Arc;

use crate::common::member::MemberId;
use crate::peer::Peers;
use crate::state::Published;
use crate::watch::Hub;

/// Dispatches the changes of each published state.
pub(crate) struct EventDispatcher {
    pub me: MemberId,
    pub published: Arc<Published>,
    pub hub: Arc<Hub>,
    pub peers: Arc<Peers>,
    #[cfg(debug_assertions)]
    pub leadership: tokio::sync::watch::Receiver<crate::leadership::Leadership>,
}

impl EventDispatcher {
    pub(crate) async fn run(self) {
        let mut applied = self.published.applied();
        let mut was_member = false;
        #[cfg(debug_assertions)]
        let mut leadership = self.leadership.clone();
        loop {
            #[cfg(debug_assertions)]
            if crate::sabotage::is(crate::sabotage::Sabotage::EventLostAtLeaderChange)
                && leadership.has_changed().unwrap_or(false)
                && self.hub.skip_change(&self.published.root())
            {
                leadership.mark_unchanged();
            }
            let root = self.published.root();
            self.hub.dispatch(&root).await;
            let is_member = root.membership_index(self.me).is_some();
            if let Some(removal) = root.membership.log_id()
                && std::mem::replace(&mut was_member, is_member)
                && !is_member
            {
                self.peers.address_book().record_removal(removal.index);
            }
            drop(root);
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}
