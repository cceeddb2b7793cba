//! What waits for the log: batches to be written, and the events and credit that go out once everything submitted before
//! them is durable; and what shards are told of letters that they wait for. The order of submission is the order in the log.
//!
//! ```text
//! shard turn, definition ── submit ──► pending ── write (the log's task) ──► WAL, synced ──► held events ──► outboxes
//! ```
//!
//! A batch that nobody waits for (acknowledgements) goes with the next one that somebody waits for, or after a short while.
//!
//! Where several nodes keep the log alike, a batch is a proposal, and what waits for it goes out once most of them have it.
//! What others send comes the same way as what shards submit: so one write and one sync are for all of it.
//!
//! Shards run no further ahead of the log than a few of its writes: what they make of what peers send would take memory as
//! long as a disk is slower than they are. When nothing can be written they do go on, since consumers and deletions need
//! no more of the disk than there is; those who publish wait for their credit then.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::log::{Batch, CommitError, LogError, Writer};
use crate::model::ids::QueueId;
use crate::model::request::Event;

use crate::raft::{Answer, Errand, Member, Members, Node, Replica, Role, Standing, View};

use super::outbox::{Outbox, Spent};
use super::shard::TurnMark;

/// How long a batch that nobody waits for may wait for company.
const LAZY: Duration = Duration::from_millis(50);
/// Bytes of such batches that are enough company.
const LAZY_BYTES: usize = 1024 * 1024;
/// Bytes written at once, if there is more than one batch: a sync of more takes longer than a millisecond.
const COMMIT_BYTES: usize = 4 * 1024 * 1024;
/// What may be on its way to the log before shards wait, in bytes: enough for the next write while one is under way.
const BEHIND_BYTES: usize = 2 * COMMIT_BYTES;
/// What a record counts there besides its own bytes: the message stays in memory as long as it is on its way.
const RECORD_BYTES: usize = 128;
/// How often in a row the log may have no room before that is no matter of a moment: a second, as it is tried.
const FULL_MAX: u32 = 1000;
/// Submissions for which an empty line keeps room.
const LINE_KEEP: usize = 1024;
/// Emptied batches kept for reuse, and the largest worth keeping.
const SPARE_MAX: usize = 4;
const SPARE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// What goes out once everything submitted up to here is durable.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) events: Vec<(Arc<Outbox>, Vec<Event>)>,
    /// Publish credit, which returns when it is dropped.
    pub(super) credit: Vec<Arc<Spent>>,
    /// The numbers of dead letters, by the shards that wait for them.
    pub(super) letters: Vec<(u16, Vec<u64>)>,
    /// Shards, the numbers of letters, and the queues that refused them.
    pub(super) refused: Vec<(u16, u64, QueueId)>,
    /// The turn that all this is of: a shard's, or that of the definitions.
    pub(super) turn: Option<TurnMark>,
}

/// The shards, as the journal needs them.
pub(super) trait Shards {
    /// Tells a shard that letters with these numbers are in their queues for good.
    fn letters_kept(&self, shard: u16, numbers: Vec<u64>);

    /// Tells a shard that a queue has refused the letter with this number.
    fn letter_refused(&self, shard: u16, number: u64, queue: QueueId);

    /// Wakes those that waited for the log.
    fn go_on(&self);
}

#[derive(Debug, Default)]
pub(super) struct Submission {
    pub(super) batch: Batch,
    pub(super) held: Held,
}

/// What a write takes of all that is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    All,
    /// Only what concerns other nodes: what they have committed does not wait for the next proposal.
    Letters,
}

/// How far the log of one broker is.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// All that are committed.
    pub records: u64,
    /// Something is written here that most nodes do not have yet.
    pub awaits_others: bool,
}

#[derive(Default)]
struct Pending {
    submissions: VecDeque<Submission>,
    bytes: usize,
    /// Bytes of those that were taken and are not written yet.
    writing_bytes: usize,
    /// What both count towards `BEHIND_BYTES`.
    weight: usize,
    /// Somebody waits for one of them.
    urgent: bool,
    /// Some were taken and are not durable yet.
    writing: bool,
    /// So many are durable here, and not known to be with most of the other nodes.
    proposed: usize,
    /// See [`Progress::records`].
    records: u64,
    /// How often in a row there was no room in the log.
    full: u32,
    /// Nothing can be written, and not for a moment only.
    is_stuck: bool,
    stopping: bool,
    spare: Vec<Batch>,
    /// What other nodes have to say, and what is to be said of them.
    letters: Vec<Letter>,
    /// No group waits for anything, and there are no letters but beats: those wake nobody.
    is_idle: bool,
}

/// What concerns the other nodes.
#[derive(Debug)]
pub enum Letter {
    /// It came from another node.
    Frame(Bytes),
    /// Nobody hears of a node any more, or it was started again.
    Gone(Node),
    /// A node is there, as this process.
    Back(Node, u64),
    /// Whether nodes have disk space, as far as that is known; none if it does not matter.
    WithSpace(Option<BTreeMap<Node, bool>>),
    /// 100 ms have passed.
    Beat,
    /// The log was read for another node.
    Answer(Answer),
    /// Nobody has ever written anything: these are to be the first members.
    Found(Members),
    /// A node that has nothing is to belong to the others, or says something else of itself than before.
    Add(Node, Arc<str>),
    /// A node does not belong to the others any more.
    Remove(Node),
    /// A member that has this role is to be a learner or a non-voter.
    Reassign((Member, Role), Role),
    /// Another node is to lead.
    HandOver(Node),
    /// This process is about to end, and stands for no election any more.
    Withdraw,
}

/// Who writes the log.
enum Keeper {
    Alone(Writer),
    /// With others, who are told through the function.
    Replica(Box<Replica>, Box<dyn Fn(Errand) + Send>),
}

pub(super) struct Writing {
    keeper: Keeper,
    /// Taken, and to be written first.
    pub(super) taken: VecDeque<Submission>,
    /// Proposed, with the numbers of their proposals, and not known to be committed.
    proposed: VecDeque<(u64, Submission)>,
}

/// See the module's documentation.
pub struct Journal {
    pending: Mutex<Pending>,
    view: watch::Sender<View>,
    members: watch::Sender<Members>,
    submitted: Notify,
    /// The log is so far behind that shards are to wait for it.
    is_behind: AtomicBool,
    /// Some shard waits.
    is_awaited: AtomicBool,
    pub(super) writing: Mutex<Writing>,
}

impl Journal {
    pub(super) fn new(writer: Writer) -> Self {
        Self::of(Keeper::Alone(writer))
    }

    /// The journal of a node that keeps its log with others. `run` does what it is told, and does not wait.
    #[must_use]
    pub fn shared(replica: Replica, run: impl Fn(Errand) + Send + 'static) -> Self {
        Self::of(Keeper::Replica(Box::new(replica), Box::new(run)))
    }

    fn of(keeper: Keeper) -> Self {
        Self {
            pending: Mutex::default(),
            view: watch::Sender::default(),
            members: watch::Sender::default(),
            submitted: Notify::new(),
            is_behind: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            writing: Mutex::new(Writing { keeper, taken: VecDeque::new(), proposed: VecDeque::new() }),
        }
    }

    /// What this node is to the others, and who leads. For a node alone it never changes.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Who keeps the log, as far as this node knows; nobody for a node alone.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<Members> {
        self.members.subscribe()
    }

    /// Takes what concerns other nodes.
    pub fn tell(&self, letter: Letter) {
        let mut pending = self.pending.lock();
        let wakes = if pending.is_idle { !matches!(letter, Letter::Beat) } else { pending.letters.is_empty() };
        pending.is_idle &= !wakes;
        pending.letters.push(letter);
        drop(pending);
        if wakes {
            self.submitted.notify_one();
        }
    }

    /// Writes what other nodes sent, while nobody leads here.
    ///
    /// # Errors
    ///
    /// As those of [`super::Broker::write_log`].
    pub fn follow(&self) -> Result<bool, CommitError> {
        self.write(&Nobody, Intake::All)
    }

    /// Forgets all that the broker of a node that was deposed has submitted, and tells none of those who wait for it: whether it
    /// holds is for the next leader to find in its log. That broker is gone, and the next one may begin.
    pub fn step_down(&self) {
        let mut writing = self.writing.lock();
        let Writing { keeper, taken, proposed } = &mut *writing;
        let Keeper::Replica(replica, _) = keeper else { unreachable!("nobody deposes a node that is alone") };
        replica.step_down();
        let mut pending = self.pending.lock();
        let (letters, full, is_stuck) = (mem::take(&mut pending.letters), pending.full, pending.is_stuck);
        // Urgent, since whoever writes is also the one who finds that this node leads again.
        let before =
            mem::replace(&mut *pending, Pending { letters, full, is_stuck, urgent: true, ..Pending::default() });
        self.is_behind.store(false, Ordering::SeqCst);
        drop(pending);
        drop((before, mem::take(taken), mem::take(proposed)));
        self.tell_view(replica);
        self.submitted.notify_one();
    }

    /// Bytes of batches that are not written yet.
    pub(super) fn bytes(&self) -> u64 {
        let pending = self.pending.lock();
        (pending.bytes + pending.writing_bytes) as u64
    }

    /// An empty batch.
    pub(super) fn spare(&self) -> Batch {
        self.pending.lock().spare.pop().unwrap_or_default()
    }

    /// An empty batch that is likely to get as much as this one.
    pub(super) fn spare_like(&self, last: &Batch) -> Batch {
        let mut batch = self.spare();
        if batch.capacity() == 0 {
            batch.reserve_like(last, SPARE_BYTES_MAX);
        }
        batch
    }

    /// Takes over what is to be written and what waits for it.
    pub(super) fn submit(&self, submission: Submission, shards: &dyn Shards) {
        let mut pending = self.pending.lock();
        if submission.batch.is_empty() && pending.submissions.is_empty() && !pending.writing && pending.proposed == 0 {
            drop(pending);
            submission.held.release(shards);
            return;
        }
        let first = pending.submissions.is_empty();
        let was_urgent = pending.urgent;
        pending.bytes += submission.batch.length();
        pending.weight += weight_of(&submission.batch);
        pending.urgent |= submission.batch.is_urgent() || !submission.held.is_empty();
        pending.submissions.push_back(submission);
        let wake = first || pending.urgent && !was_urgent || pending.is_enough();
        self.is_behind.store(pending.is_behind(), Ordering::SeqCst);
        drop(pending);
        if wake {
            self.submitted.notify_one();
        }
    }

    /// Whether a shard is to wait until the log has caught up; the shards are told then.
    #[inline]
    pub(super) fn holds_back(&self) -> bool {
        if !self.is_behind.load(Ordering::Relaxed) {
            return false;
        }
        self.is_awaited.store(true, Ordering::SeqCst);
        // It may have caught up before the note was there to be seen.
        self.is_behind.load(Ordering::SeqCst)
    }

    /// Waits until there is something to write, at most `timeout`. Batches nobody waits for get their short while. For the
    /// task that calls `write`.
    pub async fn wait(&self, timeout: Duration) {
        loop {
            let (is_due, timeout) = {
                let pending = self.pending.lock();
                (pending.is_due(), if pending.submissions.is_empty() { timeout } else { LAZY.min(timeout) })
            };
            if is_due || tokio::time::timeout(timeout, self.submitted.notified()).await.is_err() {
                return;
            }
        }
    }

    /// Whether `wait` would not wait.
    pub(super) fn is_due(&self) -> bool {
        self.pending.lock().is_due()
    }

    /// Waits until there is more reason to write than that somebody waits for it.
    pub(super) async fn linger(&self) -> Intake {
        loop {
            let pressing = self.pending.lock().pressing();
            match pressing {
                Some(intake) => return intake,
                None => self.submitted.notified().await,
            }
        }
    }

    /// As of the end of the last `write`.
    pub(super) fn progress(&self) -> Progress {
        let pending = self.pending.lock();
        Progress { records: pending.records, awaits_others: pending.proposed > 0 }
    }

    /// Whether nothing can be written, and not for a moment only. Other nodes are told nothing either then.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.pending.lock().is_stuck
    }

    /// Makes every wait short from here on.
    pub(super) fn stop(&self) {
        self.pending.lock().stopping = true;
        self.submitted.notify_one();
    }

    /// Writes what is pending, group by group, and lets go what waited for it. Whether there was anything.
    ///
    /// After an error nothing of the group has gone out, and the next call tries it again.
    pub(super) fn write(&self, shards: &dyn Shards, intake: Intake) -> Result<bool, CommitError> {
        let mut writing = self.writing.lock();
        match &mut writing.keeper {
            Keeper::Replica(..) => return self.replicate(&mut writing, shards, intake),
            Keeper::Alone(writer) => writer.roll_if_asked()?,
        }
        // What an error left over comes first.
        let mut any = self.write_taken(&mut writing, shards)?;
        self.take(&mut writing);
        any |= self.write_taken(&mut writing, shards)?;
        give_room_back(&mut writing.taken);
        self.finish();
        Ok(any)
    }

    /// The same with others: reads what they sent, proposes what is pending, and lets go what most of them have.
    fn replicate(&self, writing: &mut Writing, shards: &dyn Shards, intake: Intake) -> Result<bool, CommitError> {
        let Writing { keeper, taken, proposed } = writing;
        let Keeper::Replica(replica, run) = keeper else { unreachable!("only the journal of a replica replicates") };
        let mut letters = {
            let mut pending = self.pending.lock();
            if intake == Intake::All {
                taken.append(&mut pending.submissions);
                pending.writing_bytes += mem::take(&mut pending.bytes);
                pending.urgent = false;
            }
            pending.is_idle = false;
            pending.writing = !taken.is_empty() || !proposed.is_empty();
            mem::take(&mut pending.letters)
        };
        // The beats that have passed during a slow sync would use up the time of an heir who was not even asked.
        let hand_over = letters.extract_if(.., |letter| matches!(letter, Letter::HandOver(_))).last();
        letters.into_iter().chain(hand_over).for_each(|letter| deliver(replica, letter));
        // What there was no room for comes first.
        let mut worked = replica.work(run);
        let mut any = matches!(worked, Ok(true));
        while worked.is_ok() && !taken.is_empty() {
            let count = group(taken);
            // What is committed does not wait for the sync of what comes next.
            any |= self.let_go_committed(proposed, replica.committed(), shards);
            let batches = taken.iter().take(count).map(|submission| &submission.batch);
            let records: Vec<&Batch> = batches.filter(|batch| !batch.is_empty()).collect();
            if !records.is_empty() && replica.propose(&records).is_err() {
                // Another node leads, or is about to. If nothing comes of that, the broker goes on with all that it has done.
                break;
            }
            any = true;
            let number = replica.proposed();
            proposed.extend(taken.drain(..count).map(|submission| (number, submission)));
            worked = replica.work(run);
        }
        self.note(worked.as_ref().map(|_| ()), shards);
        self.tell_view(replica);
        any |= self.let_go_committed(proposed, replica.committed(), shards);
        let mut pending = self.pending.lock();
        pending.writing = worked.is_err();
        pending.proposed = proposed.len() + taken.len();
        give_room_back(proposed);
        [taken, &mut pending.submissions].into_iter().for_each(give_room_back);
        pending.is_idle = worked.is_ok() && pending.proposed == 0 && pending.letters.is_empty() && replica.is_idle();
        let is_ending = pending.stopping && matches!(replica.standing(), Standing::Leads(_));
        drop(pending);
        // Whoever stops waits for the others.
        worked.map(|_| any || is_ending && !proposed.is_empty())
    }

    /// Whether there was anything.
    fn let_go_committed(
        &self,
        proposed: &mut VecDeque<(u64, Submission)>,
        committed: u64,
        shards: &dyn Shards,
    ) -> bool {
        let due = proposed.iter().take_while(|(number, _)| *number <= committed).count();
        proposed.drain(..due).for_each(|(_, submission)| self.let_go(submission, shards));
        due > 0
    }

    fn tell_view(&self, replica: &Replica) {
        let now = replica.view();
        self.view.send_if_modified(|known| mem::replace(known, now) != now);
        if let Some(members) = replica.members().filter(|members| *members != &*self.members.borrow()) {
            self.members.send_replace(members.clone());
        }
    }

    /// Notes what became of a write.
    fn note(&self, committed: Result<(), &CommitError>, shards: &dyn Shards) {
        let mut pending = self.pending.lock();
        pending.full = if matches!(committed, Err(&CommitError::Full)) { pending.full.saturating_add(1) } else { 0 };
        let is_stuck = committed.is_err() && (pending.full == 0 || pending.full >= FULL_MAX);
        if mem::replace(&mut pending.is_stuck, is_stuck) != is_stuck {
            self.look_again(pending, shards);
        }
    }

    /// Lets shards go on, or not, after the bytes on their way or the disk have changed.
    fn look_again(&self, pending: MutexGuard<'_, Pending>, shards: &dyn Shards) {
        let is_behind = pending.is_behind();
        self.is_behind.store(is_behind, Ordering::SeqCst);
        drop(pending);
        if !is_behind && self.is_awaited.swap(false, Ordering::SeqCst) {
            shards.go_on();
        }
    }

    fn write_taken(&self, writing: &mut Writing, shards: &dyn Shards) -> Result<bool, CommitError> {
        let any = !writing.taken.is_empty();
        while !writing.taken.is_empty() {
            let committed = writing.commit();
            self.note(committed.as_ref().map(|_| ()), shards);
            for _ in 0..committed? {
                self.release(writing, shards);
            }
        }
        Ok(any)
    }

    /// Takes what is pending; nothing taken before is left.
    pub(super) fn take(&self, writing: &mut Writing) {
        assert!(writing.taken.is_empty(), "what was taken before is written before more is taken");
        let mut pending = self.pending.lock();
        mem::swap(&mut writing.taken, &mut pending.submissions);
        assert_eq!(pending.writing_bytes, 0, "all that was taken before is written");
        pending.writing_bytes = mem::take(&mut pending.bytes);
        pending.urgent = false;
        pending.writing = !writing.taken.is_empty();
    }

    /// All that was taken is durable, and nobody waits for it any more.
    pub(super) fn finish(&self) {
        let mut pending = self.pending.lock();
        assert_eq!(pending.writing_bytes, 0, "all that was taken is written");
        pending.writing = false;
    }

    /// Lets go what waited for the first of the submissions, which is durable.
    pub(super) fn release(&self, writing: &mut Writing, shards: &dyn Shards) {
        let submission = writing.taken.pop_front().expect("what is durable was taken, and is released once");
        self.let_go(submission, shards);
    }

    fn let_go(&self, submission: Submission, shards: &dyn Shards) {
        let mut pending = self.pending.lock();
        pending.writing_bytes -= submission.batch.length();
        pending.weight -= weight_of(&submission.batch);
        pending.records += submission.batch.records() as u64;
        self.look_again(pending, shards);
        submission.held.release(shards);
        self.recycle(submission.batch);
    }

    /// Syncs what was written without a sync.
    ///
    /// # Errors
    ///
    /// When the disk refuses.
    pub fn sync(&self) -> Result<(), LogError> {
        match &mut self.writing.lock().keeper {
            Keeper::Alone(writer) if writer.unsynced() => writer.sync(),
            Keeper::Replica(replica, _) if replica.unsynced() => replica.sync(),
            Keeper::Alone(_) | Keeper::Replica(..) => Ok(()),
        }
    }

    /// Syncs everything: nothing more will be written.
    pub fn end(&self) -> Result<(), LogError> {
        match &mut self.writing.lock().keeper {
            Keeper::Alone(writer) => writer.end(),
            Keeper::Replica(replica, _) => replica.end(),
        }
    }

    /// Lets such events go that should wait: a mistake for the simulation to find.
    #[cfg(test)]
    pub(super) fn tell_early(&self, is_such: fn(&Event) -> bool) {
        for submission in &mut self.pending.lock().submissions {
            for (outbox, events) in &mut submission.held.events {
                outbox.push(&mut events.extract_if(.., |event| is_such(event)).collect());
            }
        }
    }

    /// Keeps an emptied batch for the next one.
    pub(super) fn recycle(&self, mut batch: Batch) {
        if batch.capacity() > SPARE_BYTES_MAX {
            return;
        }
        batch.clear();
        let mut pending = self.pending.lock();
        if pending.spare.len() < SPARE_MAX {
            pending.spare.push(batch);
        }
    }
}

impl Writing {
    /// Makes the first of the submissions durable; how many.
    pub(super) fn commit(&mut self) -> Result<usize, CommitError> {
        let count = group(&self.taken);
        let batches: Vec<&Batch> = self.taken.iter().take(count).map(|submission| &submission.batch).collect();
        match &mut self.keeper {
            Keeper::Alone(writer) => writer.commit(&batches)?,
            Keeper::Replica(..) => unreachable!("a replica proposes"),
        };
        Ok(count)
    }
}

/// The shards of a node that only follows.
struct Nobody;

impl Shards for Nobody {
    fn letters_kept(&self, _: u16, _: Vec<u64>) {}

    fn letter_refused(&self, _: u16, _: u64, _: QueueId) {}

    fn go_on(&self) {}
}

fn deliver(replica: &mut Replica, letter: Letter) {
    match letter {
        // What is no frame is lost: it comes again.
        Letter::Frame(bytes) => _ = replica.receive(bytes),
        Letter::Gone(node) => replica.gone(node),
        Letter::Back(node, process) => replica.back(node, process),
        Letter::WithSpace(nodes) => replica.set_with_space(nodes),
        Letter::Beat => replica.beat(),
        Letter::Answer(answer) => replica.answered(answer),
        Letter::Found(members) => replica.found(&members),
        Letter::Add(node, label) => _ = replica.add(node, &label),
        Letter::Remove(node) => _ = replica.remove(node),
        Letter::Reassign(member, to) => _ = replica.reassign(member, to),
        Letter::HandOver(node) => _ = replica.hand_over(node),
        Letter::Withdraw => replica.withdraw(),
    }
}

impl Submission {
    pub(super) fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.held.is_empty()
    }
}

impl Pending {
    fn is_due(&self) -> bool {
        self.urgent || self.pressing().is_some()
    }

    /// What no delay holds back.
    fn pressing(&self) -> Option<Intake> {
        // `writing` outside of `write` means that an error has left some over.
        if self.stopping || self.writing || self.is_enough() {
            return Some(Intake::All);
        }
        (!self.letters.is_empty()).then_some(Intake::Letters)
    }

    /// There is enough to write although nobody waits for it.
    fn is_enough(&self) -> bool {
        // What waits for other nodes has its weight as well, and no write helps it.
        !self.submissions.is_empty() && (self.bytes >= LAZY_BYTES || self.weight >= BEHIND_BYTES / 2)
    }

    fn is_behind(&self) -> bool {
        !self.is_stuck && self.weight >= BEHIND_BYTES
    }
}

impl Held {
    fn is_empty(&self) -> bool {
        self.events.is_empty() && self.credit.is_empty() && self.letters.is_empty() && self.refused.is_empty()
    }

    /// Adds a letter that is in its queues once the batch is durable.
    pub(super) fn add_letter(&mut self, shard: u16, number: u64) {
        match self.letters.iter_mut().find(|(other, _)| *other == shard) {
            Some((_, numbers)) => numbers.push(number),
            None => self.letters.push((shard, vec![number])),
        }
    }

    fn release(mut self, shards: &dyn Shards) {
        self.events.iter_mut().for_each(|(outbox, events)| outbox.add(events));
        // Who is woken last runs first, on this thread: that is to be the publisher, not the consumers that it feeds.
        self.events.iter().rev().for_each(|(outbox, _)| outbox.wake());
        if let Some(turn) = self.turn {
            turn.tell();
        }
        drop(self.credit);
        for (shard, number, queue) in self.refused {
            shards.letter_refused(shard, number, queue);
        }
        for (shard, numbers) in self.letters {
            shards.letters_kept(shard, numbers);
        }
    }
}

/// A crowd of small submissions is not to keep a memory alarm going when it has passed.
fn give_room_back<T>(line: &mut VecDeque<T>) {
    if line.is_empty() {
        line.shrink_to(LINE_KEEP);
    }
}

fn weight_of(batch: &Batch) -> usize {
    batch.length() + batch.records() * RECORD_BYTES
}

/// How many of the first submissions are written at once.
fn group(taken: &VecDeque<Submission>) -> usize {
    let mut bytes = 0;
    let fits = taken.iter().take_while(|submission| {
        bytes += submission.batch.length();
        bytes <= COMMIT_BYTES
    });
    fits.count().max(1)
}
