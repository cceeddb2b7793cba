//! The definitions that a node is to import at its start, on their way to the one that leads.

use std::sync::Arc;
use std::time::Duration;

use super::super::imports::{self, DefinitionsFile};
use super::super::stream::Stream;
use super::doors::replaced;
use super::hello::{self, OFFERS, Purpose};
use super::{BEAT, Cluster, links};

/// Bytes of all files of a node, as JSON.
const OFFER_MAX: usize = 1 << 30;
/// How long they may take to cross.
const PATIENCE: Duration = Duration::from_secs(300);

impl Cluster {
    /// Has the node that leads import what `definitions.load` names here, unless this start has done that.
    pub(in crate::server) async fn offer_definitions(self: Arc<Self>) {
        if self.observer.adjustments.lock().has_imported {
            return;
        }
        let outcome = match imports::read(&self.observer.as_read().config) {
            // Nor is anything looked for when this node comes to lead.
            Ok(files) if files.is_empty() => return self.observer.adjustments.lock().has_imported = true,
            Ok(files) => self.offer(&files).await,
            Err(error) => Err(error.to_string()),
        };
        self.observer.adjustments.lock().has_imported = true;
        match outcome {
            Ok(()) => tracing::info!("the node that leads has the definitions of definitions.load: its log tells more"),
            Err(error) => tracing::error!("definitions are not imported, and this node goes on without: {error}"),
        }
    }

    /// Until another node that leads has answered.
    async fn offer(&self, files: &[DefinitionsFile]) -> Result<(), String> {
        for attempt in 0.. {
            let leader = self.leader();
            if leader.is_some_and(|leader| self.links.is_before(leader.0, OFFERS)) {
                return Err("the node that leads is of an earlier release".to_owned());
            }
            if let Some(leader) = leader.filter(|leader| self.links.speaking(OFFERS).contains(&leader.0)) {
                let asked = async {
                    let (mut stream, _) = links::open(self, leader.0, attempt, (Purpose::Definitions, None)).await?;
                    hello::say(&mut stream, &(files, self.now_ms().saturating_sub(self.observer.started_ms))).await?;
                    hello::hear_of::<Result<(), String>>(&mut stream, OFFER_MAX).await
                };
                tokio::select! {
                    answered = asked => if let Ok(answer) = answered {
                        return answer;
                    },
                    () = replaced(self, leader) => {}
                }
            }
            tokio::time::sleep(BEAT).await;
        }
        unreachable!("attempts do not end")
    }
}

/// Has the files of another node imported, which was started so long ago, and answers it.
pub(super) async fn take_definitions<F: Future<Output = Result<(), String>>>(
    mut stream: Stream,
    import: impl FnOnce(Vec<DefinitionsFile>, Duration) -> F,
) {
    // Whoever is not answered says it again.
    if let Ok(Ok((files, waited_ms))) = tokio::time::timeout(PATIENCE, hello::hear_of(&mut stream, OFFER_MAX)).await {
        let answer = import(files, Duration::from_millis(waited_ms)).await;
        let _ = hello::say(&mut stream, &answer).await;
    }
}
