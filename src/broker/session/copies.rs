//! A large message for several streams. Queues share one body, but each stream writes its own. So each copy costs credit, and is sent
//! when there is some: a shard that had all of them at once would do nothing else until they are written.

use crate::model::entity::QueueType;
use crate::model::ids::QueueId;
use crate::queue::Publish;

use super::super::envelope::Recipients;
use super::Session;
use super::routes::Found;

/// Bytes of a message from which on its copies are counted; below, what any recipient costs is near enough.
const COUNTED_MIN: usize = 2048;

/// Whether a session can be made to wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pacing {
    ByCredit,
    /// Nobody would have it go on.
    AtOnce,
}

/// What is not sent yet of a message.
pub(super) struct Copies {
    publish: Publish,
    left: Vec<(u16, Recipients)>,
}

impl Session {
    /// Those who get one copy each; none where one for each shard will do.
    pub(super) fn copies_for<'a>(&self, route: &'a Found, publish: &Publish) -> &'a [(u16, Recipients)] {
        if route.queues < 2 || publish.message.cost() < COUNTED_MIN {
            return &[];
        }
        route.copies.get_or_init(|| {
            let mut copies = Vec::new();
            for (shard, recipients) in &route.recipients {
                let (streams, queues): (Vec<_>, Vec<_>) = recipients.iter().partition(|id| self.is_stream(*id));
                copies.extend(streams.into_iter().map(|stream| (*shard, Recipients::One(stream))));
                copies.extend((!queues.is_empty()).then(|| (*shard, Recipients::Many(queues.into()))));
            }
            if copies.len() > route.recipients.len() { copies.into() } else { Box::default() }
        })
    }

    fn is_stream(&self, id: QueueId) -> bool {
        let queue = self.vhost.as_ref().and_then(|vhost| vhost.queues.get(vhost.names.get(&id)?));
        queue.is_some_and(|queue| queue.queue_type() == QueueType::Stream)
    }

    /// Requests wait until all of them are sent.
    pub(super) fn begin_copies(&mut self, publish: Publish, recipients: &[(u16, Recipients)]) {
        assert!(self.copies.is_none(), "requests wait for the last copy");
        self.copies = Some(Box::new(Copies { publish, left: recipients.to_vec() }));
        self.send_copies();
    }

    /// Sends as many as there is credit for.
    pub(super) fn send_copies(&mut self) {
        let Some(mut copies) = self.copies.take() else { return };
        while (self.pacing == Pacing::AtOnce || self.has_credit())
            && let Some(recipients) = copies.left.pop()
        {
            self.send_publish(&recipients, copies.publish.clone());
        }
        self.copies = Some(copies).filter(|copies| !copies.left.is_empty());
    }
}
