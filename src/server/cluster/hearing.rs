//! A node that is to lead hears what the clients of all nodes have, before its broker begins.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, watch};

use crate::model::claim::{Claims, Digest, Returned};
use crate::model::ids::ConnectionId;
use crate::raft::{Node, Standing};

use super::super::stream::Stream;
use super::hello::STEPS_DOWN;
use super::{Cluster, number_of};

/// Bytes of what the clients of a node have, at most.
const CLAIMS_MAX: u64 = 1 << 30;

#[derive(Clone)]
struct Begun {
    term: u64,
    known: Vec<ConnectionId>,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Hearing {
    /// What clients of all nodes have, until this node leads.
    claims: Mutex<BTreeMap<u16, Arc<Claims>>>,
    /// What was left of that when this node began to lead.
    taken: Mutex<BTreeMap<u16, Digest>>,
    pub(super) claimed: Notify,
    /// Claims come too late.
    has_begun: Mutex<bool>,
    /// The term in which the broker of this node has begun, and the connections whose claims it has taken.
    begun: watch::Sender<Option<Begun>>,
}

impl Hearing {
    /// Nobody is told any more to go on here.
    pub(super) fn close(&self) {
        self.begun.send_replace(None);
    }

    /// Nodes say anew what their clients have for each term.
    pub(super) fn reopen(&self) {
        self.claims.lock().clear();
        self.taken.lock().clear();
        *self.has_begun.lock() = false;
    }
}

/// Claims as a node says them.
pub(super) fn encode(claims: &Claims) -> Vec<u8> {
    let returned: Vec<&[Returned]> = claims.connections.iter().map(|claim| &claim.returned[..]).collect();
    postcard::to_vec(&(claims, returned)).expect("all that is claimed can be written")
}

fn decode(text: &[u8]) -> Option<Claims> {
    let (mut claims, rest): (Claims, _) = postcard::take_from_bytes(text).ok()?;
    // An earlier release says no more.
    let returned: Vec<Vec<Returned>> = if rest.is_empty() { Vec::new() } else { postcard::from_bytes(rest).ok()? };
    claims.connections.iter_mut().zip(returned).for_each(|(claim, returned)| claim.returned = returned);
    Some(claims)
}

impl Cluster {
    /// Takes what clients of a node have, and answers whose came in time.
    pub(super) async fn take_claims(&self, node: u16, mut stream: Stream) {
        let heard = async {
            let length = stream.read_u64_le().await?.min(CLAIMS_MAX);
            let mut text = Vec::new();
            (&mut stream).take(length).read_to_end(&mut text).await?;
            // Who is not understood gets an answer as well: without one, no client of that node would be let in again.
            let claims: Arc<Claims> = Arc::new(decode(&text).unwrap_or_default());
            let (digest, these) = (claims.digest(), Arc::downgrade(&claims));
            // The broker that they are not meant for may still be there.
            let mut view = self.view();
            tokio::select! {
                _ = view.wait_for(|view| view.standing != Standing::Deposed) => {}
                _ = stream.read_u8() => return Ok(()),
            }
            if !*self.hearing.has_begun.lock() {
                self.hearing.claims.lock().insert(node, claims);
                self.hearing.claimed.notify_one();
            }
            // Nobody is let in before that anyway.
            let mut begun = self.hearing.begun.subscribe();
            let begun = tokio::select! {
                begun = begun.wait_for(Option::is_some) => begun.ok().and_then(|begun| begun.clone()),
                _ = stream.read_u8() => {
                    self.withdraw_claims(node, &these);
                    None
                }
            };
            let Some(Begun { term, known }) = begun else { return Ok(()) };
            // A node that had no answer says it again: what is the same as before came in time.
            let in_time =
                self.hearing.taken.lock().get(&node).map(|heard| heard.shared_with(&digest)).unwrap_or_default();
            let known: Vec<ConnectionId> = known.into_iter().filter(|known| in_time.contains(known)).collect();
            let answer = postcard::to_vec(&(term, known)).map_err(std::io::Error::other)?;
            stream.write_u64_le(answer.len() as u64).await?;
            stream.write_all(&answer).await?;
            tokio::io::AsyncWriteExt::flush(&mut stream).await
        };
        // Whoever is not answered says it again.
        let _ = heard.await;
    }

    /// A node waits no longer for this one to lead. Should that come later, its clients have other things by then.
    fn withdraw_claims(&self, node: u16, these: &Weak<Claims>) {
        let is_to_lead = matches!(self.standing(), Standing::Leads(_));
        let mut claims = self.hearing.claims.lock();
        if !is_to_lead && claims.get(&node).is_some_and(|claims| Arc::downgrade(claims).ptr_eq(these)) {
            claims.remove(&node);
        }
    }

    /// A node that is there, this one among them, and has not said what its clients have.
    pub(super) fn missing_claims(&self) -> Option<u16> {
        let staying = self.links.speaking(STEPS_DOWN);
        let nodes: Vec<u16> =
            self.detector.lock().claimants(&staying, self.now_ms()).chain([number_of(&self.own.0)]).collect();
        let claims = self.hearing.claims.lock();
        nodes.into_iter().find(|node| !claims.contains_key(node))
    }

    /// What clients have, as far as their nodes have said it. The others come too late from now on.
    pub(super) fn gather_claims(&self) -> Claims {
        *self.hearing.has_begun.lock() = true;
        if let Some(node) = self.missing_claims().map(|node| self.name_of(Node(node))) {
            tracing::warn!(
                node,
                "another node has not said in time what its clients hold: those who hold something are closed"
            );
        }
        let mut all = Claims::default();
        for (node, claims) in std::mem::take(&mut *self.hearing.claims.lock()) {
            self.hearing.taken.lock().insert(node, claims.digest());
            all.continues |= claims.continues;
            all.connections.extend(Arc::unwrap_or_clone(claims).connections);
        }
        all
    }

    /// The broker of this node has what it goes on with.
    pub(in crate::server) fn note_begin(&self, term: u64, known: Vec<ConnectionId>) {
        self.hearing.begun.send_replace(Some(Begun { term, known }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::browse::Deliveries;
    use crate::model::claim::Claim;
    use crate::model::ids::{MessageIndex, QueueId};

    #[test]
    fn releases_with_and_without_returns_understand_each_other() {
        let (connection, queue, index) = (ConnectionId(1), QueueId(2), MessageIndex(3));
        let claims = |returned| Claims {
            continues: true,
            connections: vec![Claim { connection, term: 7, held: Vec::new(), returned }],
        };
        let later = claims(vec![Returned { queue, index, has_failed: true, deliveries: Deliveries::FIRST }]);
        let (earlier, text) = (claims(Vec::new()), encode(&later));
        assert_eq!(decode(&text), Some(later));
        assert_eq!(postcard::from_bytes(&text).as_ref(), Ok(&earlier));
        assert_eq!(decode(&postcard::to_vec(&earlier).unwrap()), Some(earlier));
    }
}
