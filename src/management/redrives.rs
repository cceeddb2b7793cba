//! Jobs that send dead letters back: to the queues in which they died first, or elsewhere. Each goes through a queue once, moves
//! what its filter means, and stands in the definitions, so that it goes on after a restart.
//!
//! The server runs `drive`, which takes a step of each job that is due.

mod job;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::moving::{Chosen, Moved};
use crate::broker::{LongMutex, VhostTopology};
use crate::model::browse::Seen;

use super::Management;
use super::walk::{Cursor, Walk};
pub(super) use job::{Job, State, To};

/// Jobs that are kept, those that have ended too.
const JOBS_MAX: usize = 100;
/// Jobs that are not at their end.
const OPEN_MAX: usize = 16;
/// Messages that one step moves, and bytes of memory that they take.
const STEP_MESSAGES: u64 = 256;
const STEP_BYTES: usize = 4 << 20;
/// Copies after which a step takes no further message: a shard makes them in one turn.
const STEP_COPIES: usize = 16 * 1024;
/// How often jobs are looked after, in milliseconds: while some run, and else.
const BUSY_MS: u64 = 5;
const IDLE_MS: u64 = 500;
/// How often the progress of a job is stored.
const STORE_MS: u64 = 1_000;
/// What the parameters of the cluster are called in which the jobs stand. Such names are never exported.
const PARAMETER: &str = "internal_redrive_";

/// Whether a parameter of the cluster is a job. Parameters are seen by users who do not see the job's vhost.
pub(super) fn is_job(parameter: &str) -> bool {
    parameter.starts_with(PARAMETER)
}

/// See the module's documentation.
#[derive(Default)]
pub struct Redrives {
    /// Who has it may wait for the definitions.
    jobs: LongMutex<BTreeMap<u64, Running>>,
}

/// A job, and what of it does not outlive the process.
struct Running {
    job: Job,
    cursor: Cursor,
    /// When it may take its next step.
    due_ms: u64,
    stored_ms: u64,
    /// It has taken a step since then.
    is_ahead: bool,
}

impl Running {
    fn new(job: Job) -> Self {
        Self { job, cursor: Cursor::first_ready(), due_ms: 0, stored_ms: 0, is_ahead: false }
    }
}

impl Redrives {
    /// All jobs, the newest first.
    pub(super) fn list(&self) -> Vec<Job> {
        self.jobs.lock().values().rev().map(|running| running.job.clone()).collect()
    }

    pub(super) fn get(&self, id: u64) -> Option<Job> {
        self.jobs.lock().get(&id).map(|running| running.job.clone())
    }
}

impl Management {
    /// Begins a job. Why it cannot begin, else.
    pub(super) fn begin_redrive(&self, mut job: Job) -> Result<Job, String> {
        let mut jobs = self.redrives.jobs.lock();
        if jobs.values().filter(|running| !running.job.state.is_end()).count() >= OPEN_MAX {
            return Err(format!("{OPEN_MAX} jobs are under way already"));
        }
        job.id = jobs.last_key_value().map_or(0, |(last, _)| *last) + 1;
        let ended = jobs.iter().filter(|(_, running)| running.job.state.is_end()).map(|(id, _)| *id);
        let old: Vec<u64> = ended.take((jobs.len() + 1).saturating_sub(JOBS_MAX)).collect();
        for id in old {
            jobs.remove(&id);
            self.broker.remove_parameter(None, "", &format!("{PARAMETER}{id}"));
        }
        jobs.insert(job.id, Running::new(job.clone()));
        self.store(&job);
        Ok(job)
    }

    /// Changes a job that has not ended, and answers it; none when it has, or is not there.
    pub(super) fn change_redrive(&self, id: u64, change: impl FnOnce(&mut Job)) -> Option<Job> {
        let mut jobs = self.redrives.jobs.lock();
        let running = jobs.get_mut(&id).filter(|running| !running.job.state.is_end())?;
        change(&mut running.job);
        running.due_ms = 0;
        self.store(&running.job);
        Some(running.job.clone())
    }

    /// To be called while the jobs are locked, so that what is stored last is what was so last.
    fn store(&self, job: &Job) {
        // It is one of the cluster's, where nothing is refused.
        let _ = self.broker.set_parameter(None, "", &format!("{PARAMETER}{}", job.id), job.to_stored());
    }

    /// Takes over the jobs that the definitions have. To be called once, before anybody asks.
    pub fn recover_redrives(&self) {
        let topology = self.broker.topology();
        let stored = topology.globals().filter(|(name, _)| is_job(name));
        let mut jobs = self.redrives.jobs.lock();
        for job in stored.filter_map(|(_, value)| Job::from_stored(value)) {
            let is_open = !job.state.is_end();
            let mut running = Running::new(job);
            if is_open {
                running.job.begin_again(self.now().0);
            }
            jobs.insert(running.job.id, running);
        }
    }

    /// The job that has waited for its next step for longest, if one is due, and whether any runs.
    fn next_redrive(&self, now_ms: u64) -> (Option<(Job, Cursor)>, bool) {
        let jobs = self.redrives.jobs.lock();
        let running = || jobs.values().filter(|running| running.job.state == State::Running);
        let due = running().filter(|running| running.due_ms <= now_ms).min_by_key(|running| running.due_ms);
        (due.map(|running| (running.job.clone(), running.cursor)), running().next().is_some())
    }

    /// Stores how many messages a job with a limit is about to move: after a crash it would move as many again.
    async fn announce_step(&self, job: &Job, count: u64) {
        if job.limit.is_some() {
            self.change_redrive(job.id, |stored| stored.in_doubt += count);
            self.broker.wait_until_durable().await;
        }
    }

    /// Notes what a step has brought about. Without a cursor it is tried again after a while.
    fn note_step(&self, before: &Job, after: Job, cursor: Option<Cursor>) {
        let now_ms = self.now().0;
        let mut jobs = self.redrives.jobs.lock();
        let Some(running) = jobs.get_mut(&before.id) else { return };
        let moved = after.moved - before.moved;
        // Somebody may have paused it or changed its rate meanwhile.
        let now = std::mem::replace(&mut running.job, after);
        let rate = now.rate;
        running.job.rate = rate;
        if now.state != State::Running {
            (running.job.state, running.job.ended) = (now.state, now.ended);
            let said = now.log.get(before.log.len()..).unwrap_or_default();
            said.iter().for_each(|(at, text)| running.job.say(*at, text));
        }
        running.cursor = cursor.unwrap_or(running.cursor);
        running.due_ms = now_ms + if cursor.is_some() { moved * 1_000 / rate.max(1) } else { IDLE_MS };
        let was_announced = now.in_doubt > running.job.in_doubt;
        running.is_ahead = true;
        if running.job.state.is_end() || was_announced || now_ms.saturating_sub(running.stored_ms) >= STORE_MS {
            (running.stored_ms, running.is_ahead) = (now_ms, false);
            self.store(&running.job);
        }
    }

    /// The next broker is to go on with the counts of this moment.
    fn store_progress(&self) {
        for running in self.redrives.jobs.lock().values_mut() {
            if std::mem::take(&mut running.is_ahead) {
                self.store(&running.job);
            }
        }
    }
}

/// Works on the jobs, for as long as the broker runs.
pub async fn drive(management: Arc<Management>) {
    loop {
        let (due, is_busy) = management.next_redrive(management.now().0);
        let work = due.and_then(|due| Some((due, management.broker.begin_moving()?)));
        let is_idle = work.is_none();
        if let Some(((job, cursor), _)) = &work {
            let (after, cursor) = step(&management, job.clone(), *cursor).await;
            management.note_step(job, after, cursor);
        }
        if management.broker.winds_down() {
            management.store_progress();
        }
        drop(work);
        if is_idle {
            management.node.pause(if is_busy { BUSY_MS } else { IDLE_MS }).await;
        }
    }
}

/// Moves some messages. Where the job goes on, unless it has to wait.
async fn step(management: &Arc<Management>, mut job: Job, cursor: Cursor) -> (Job, Option<Cursor>) {
    let now_ms = management.now().0;
    let topology = management.broker.topology();
    let vhost = topology.vhost(&job.vhost);
    let Some((vhost, queue)) =
        vhost.and_then(|vhost| Some((vhost, vhost.queues.get(&job.queue).filter(|queue| queue.id == job.queue_id)?)))
    else {
        job.end(State::Failed, now_ms, "the queue is gone");
        return (job, None);
    };
    if let Some(why) = job.forbidden(&topology) {
        job.end(State::Failed, now_ms, &why);
        return (job, None);
    }
    let mut walk = Walk { queue: queue.id, cursor, skip: 0 };
    let part = match walk.go_on(management).await {
        Ok(Some(part)) => part,
        Ok(None) => {
            job.end(State::Done, now_ms, "the end of the queue is reached");
            return (job, None);
        }
        Err(failure) => {
            // The disk may answer again.
            job.say(now_ms, &failure.explanation());
            return (job, None);
        }
    };
    let mut before = job.clone();
    let chosen = choose(&mut job, &mut walk, &part, vhost, now_ms);
    if chosen.iter().any(|it| management.broker.blocks_copies(&it.queues, vhost)) {
        before.say(now_ms, "it waits while memory is short, as a message goes to very many queues that have a backlog");
        return (before, None);
    }
    if !chosen.is_empty() {
        let copies = chosen.iter().map(|it| it.queues.len()).sum();
        management.announce_step(&job, chosen.len() as u64).await;
        let moved = management.broker.move_messages(queue.id, chosen).await;
        job.count(&moved.takers, vhost);
        note_moved(&mut job, &moved, copies, now_ms);
    }
    if !job.state.is_end() && job.left() == 0 {
        let why = match job.in_doubt {
            0 => "as many as were asked for have been moved",
            _ => "the limit is reached, counting those that may have been moved before a restart",
        };
        job.end(State::Done, now_ms, why);
    }
    (job, Some(walk.cursor))
}

/// The messages of one step, from the beginning of what a walk has come to. It passes those that were looked at.
fn choose(job: &mut Job, walk: &mut Walk, part: &[Seen], vhost: &VhostTopology, now_ms: u64) -> Vec<Chosen> {
    let most = (job.rate / 4).clamp(1, STEP_MESSAGES).min(job.left());
    let (mut chosen, mut bytes, mut copies) = (Vec::new(), 0, 0);
    for seen in part {
        if chosen.len() as u64 >= most || bytes >= STEP_BYTES || copies >= STEP_COPIES {
            break;
        }
        walk.pass_by(seen);
        if seen.index > job.through {
            // It came after the job began.
            if walk.pass_newer(job.looked_at) {
                break;
            }
            continue;
        }
        if let Some(message) = job.choose(seen, vhost, walk.queue, now_ms) {
            bytes += seen.message.cost();
            copies += message.queues.len();
            chosen.push(message);
        }
    }
    chosen
}

/// Has a job tell what came of a move that was to make so many copies. It ends where further messages would fare no better.
fn note_moved(job: &mut Job, moved: &Moved, copies: usize, now_ms: u64) {
    let &Moved { arrived, refused, doubled, gone, .. } = moved;
    job.moved += arrived;
    job.failed += refused;
    if doubled > 0 {
        let why =
            format!("a full queue has rejected {doubled} messages that others took: they are where they were as well");
        job.end(State::Failed, now_ms, &why);
    } else if let (To::Queue(name), 1..) = (&job.to, refused) {
        let why = format!("queue '{name}' is full or gone: what has not been moved is where it was");
        job.end(State::Failed, now_ms, &why);
    } else if refused > 0 || gone == 0 && moved.takers.len() < copies {
        job.say(now_ms, "a queue refused messages: it is full or gone");
    }
}
