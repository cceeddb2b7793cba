//! Connections and channels that hold things up, or come and go too fast.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::Registry;
use crate::model::ids::ConnectionId;
use crate::model::statistics::{ChannelNumber, ChannelStatistics, ChurnNumber, ConnectionState};

use super::watch::{Held, Minute};
use super::{ClientTrouble, Finding, Place};

/// A consumer that is full and acknowledges nothing for so long is stuck.
const STUCK_MS: u64 = 60_000;
/// The same of one that could get more: it may have long tasks.
const IDLE_MS: u64 = 5 * 60_000;
/// Channels of a connection from which on there are many.
const CHANNELS_MANY: u64 = 100;
/// Connections or channels opened in a minute from which on that is much.
const CHURN_MANY: u64 = 600;
/// Channels that are full and connections that have many channels: as many as are remembered.
const WATCHED_MAX: usize = 65_536;

#[derive(Default)]
pub(super) struct Clients {
    /// Full channels: what they had settled, since when they are full without more of it, and the last look.
    full: BTreeMap<(ConnectionId, u16), (u64, u64, u64)>,
    crowded: BTreeMap<ConnectionId, (u64, u64)>,
    blocked: Held,
    churn: Minute<2>,
    connecting: Held,
    opening: Held,
}

/// After what time a channel that acknowledges nothing is stuck: soon when its consumers have as much as they may, each by its own
/// prefetch, later when they have no limit or one of several may have that much; never when they have nothing, or all could get more.
fn patience_with(channel: &ChannelStatistics) -> Option<u64> {
    let get = |number| channel.get(number);
    let own = get(ChannelNumber::Prefetch).saturating_mul(get(ChannelNumber::Consumers));
    let shared = get(ChannelNumber::GlobalPrefetch);
    let unacked = get(ChannelNumber::Unacked);
    if get(ChannelNumber::Consumers) == 0 || unacked == 0 {
        return None;
    }
    let is_full = (own > 0 && unacked >= own) || (shared > 0 && unacked >= shared);
    let may_be_full = if own > 0 { unacked >= get(ChannelNumber::Prefetch) } else { shared == 0 };
    if is_full { Some(STUCK_MS) } else { may_be_full.then_some(IDLE_MS) }
}

/// Changes with each delivery that is settled, in whatever way.
fn settled_by(channel: &ChannelStatistics) -> u64 {
    let given = channel.get(ChannelNumber::Delivered) + channel.get(ChannelNumber::Got);
    // A leader counts deliveries from its beginning on, and all that are held.
    given.wrapping_sub(channel.get(ChannelNumber::Unacked))
}

impl Clients {
    pub(super) fn look(&mut self, registry: &Registry, now_ms: u64, found: &mut Vec<Finding>) {
        let mut blocked = 0;
        for connection in registry.all() {
            blocked += u64::from(connection.record.facts.lock().state == ConnectionState::Blocked);
            let channels = connection.record.channels();
            let place = || {
                let facts = connection.record.facts.lock();
                (Arc::clone(&facts.name), facts.user.clone(), facts.vhost.clone())
            };
            let count = channels.len() as u64;
            if count > CHANNELS_MANY && self.crowded.len() < WATCHED_MAX {
                let (since_ms, seen_ms) = self.crowded.entry(connection.id).or_insert((now_ms, now_ms));
                *seen_ms = now_ms;
                let (name, user, vhost) = place();
                let place = Place::Connection { name, user, vhost };
                found.push(Finding {
                    trouble: ClientTrouble::ManyChannels { channels: count }.into(),
                    place,
                    since_ms: *since_ms,
                });
            }
            for channel in &channels {
                let Some(patience_ms) = patience_with(&channel.statistics) else { continue };
                let settled = settled_by(&channel.statistics);
                let key = (connection.id, channel.number);
                if let Some(since_ms) = self.stuck_since(key, settled, patience_ms, now_ms) {
                    let unacked = channel.statistics.get(ChannelNumber::Unacked);
                    let (name, user, vhost) = place();
                    let place = Place::Channel { name: format!("{name} ({})", channel.number), user, vhost };
                    found.push(Finding { trouble: ClientTrouble::ConsumerStuck { unacked }.into(), place, since_ms });
                }
            }
        }
        self.full.retain(|_, (.., seen_ms)| *seen_ms == now_ms);
        self.crowded.retain(|_, (_, seen_ms)| *seen_ms == now_ms);
        let mut of_node = |trouble: ClientTrouble, since_ms| {
            found.push(Finding { trouble: trouble.into(), place: Place::Node, since_ms });
        };
        if let Some(since) = self.blocked.see(blocked > 0, now_ms, 0) {
            of_node(ClientTrouble::BlockedPublishers { connections: blocked }, since);
        }
        let opened = [ChurnNumber::ConnectionsCreated, ChurnNumber::ChannelsCreated].map(|of| registry.churn.get(of));
        let [connections, channels] = self.churn.see(opened, now_ms);
        if let Some(since) = self.connecting.see(connections > CHURN_MANY, now_ms, 0) {
            of_node(ClientTrouble::ConnectionChurn { a_minute: connections }, since);
        }
        if let Some(since) = self.opening.see(channels > CHURN_MANY, now_ms, 0) {
            of_node(ClientTrouble::ChannelChurn { a_minute: channels }, since);
        }
    }

    /// Since when a channel has settled nothing, if that is long.
    fn stuck_since(&mut self, key: (ConnectionId, u16), settled: u64, patience_ms: u64, now_ms: u64) -> Option<u64> {
        if self.full.len() >= WATCHED_MAX && !self.full.contains_key(&key) {
            return None;
        }
        let (before, since_ms, seen_ms) = self.full.entry(key).or_insert((settled, now_ms, now_ms));
        *seen_ms = now_ms;
        if *before != settled {
            (*before, *since_ms) = (settled, now_ms);
        }
        (now_ms.saturating_sub(*since_ms) >= patience_ms).then_some(*since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_acknowledges_is_not_stuck() {
        let mut clients = Clients::default();
        let key = (ConnectionId(1), 1);
        assert_eq!(clients.stuck_since(key, 5, STUCK_MS, 1_000), None);
        assert_eq!(clients.stuck_since(key, 5, STUCK_MS, 61_000), Some(1_000));
        assert_eq!(clients.stuck_since(key, 6, STUCK_MS, 62_000), None);
        assert_eq!(clients.stuck_since(key, 6, STUCK_MS, 122_000), Some(62_000));
    }

    #[test]
    fn a_rejection_is_progress_and_a_delivery_is_none() {
        let channel = ChannelStatistics::default();
        let mut seen = Vec::new();
        for (delivered, unacked) in [(1, 1), (2, 2), (3, 2)] {
            channel.set(ChannelNumber::Delivered, delivered);
            channel.set(ChannelNumber::Unacked, unacked);
            seen.push(settled_by(&channel));
        }
        assert_eq!(seen, [0, 0, 1]);
    }

    #[test]
    fn a_channel_is_full_by_its_consumers_prefetch_or_by_the_shared_one() {
        let channel = |consumers, unacked, prefetch, shared| {
            let statistics = ChannelStatistics::default();
            statistics.set(ChannelNumber::Consumers, consumers);
            statistics.set(ChannelNumber::Unacked, unacked);
            statistics.set(ChannelNumber::Prefetch, prefetch);
            statistics.set(ChannelNumber::GlobalPrefetch, shared);
            patience_with(&statistics)
        };
        assert_eq!([channel(1, 10, 10, 0), channel(3, 10, 0, 10)], [Some(STUCK_MS); 2]);
        assert_eq!(channel(1, 10, 0, 0), Some(IDLE_MS), "nothing keeps it from getting more");
        assert_eq!(channel(2, 10, 10, 0), Some(IDLE_MS), "the other one may have nothing to do");
        assert_eq!([channel(2, 9, 10, 0), channel(0, 10, 10, 0), channel(1, 0, 0, 0)], [None; 3]);
    }
}
