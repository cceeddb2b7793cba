//! The alarms. Above the memory watermark, below the limit of free disk space, and while the log finds the disk full,
//! connections that publish are blocked until that has passed.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::broker::events::Notice;
use crate::broker::{Broker, Outbox};
use crate::config::{Config, machine_memory};
use crate::disk::free_space;
use crate::model::request::Event;

use super::cluster::OtherAlarms;
use super::{Cluster, Shared, releasing};

/// What may be wrong; each is a bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Memory = 1,
    /// Less free space than configured.
    FreeSpace = 2,
    /// The WAL cannot be written.
    WalFull = 4,
    /// Segments or snapshots cannot be written.
    LogFull = 8,
    /// What queues have on the disk cannot be read: descriptors or memory are short.
    ReadsStalled = 16,
    /// Of another node of the cluster.
    OtherMemory = 32,
    /// Of so many other nodes that the rest is no majority.
    OtherDisks = 64,
    /// Some publish waits for space, here or on such nodes.
    Headroom = 128,
}

/// The causes that are about memory, and those that are about this node's disk.
const MEMORY: u8 = Cause::Memory as u8 | Cause::OtherMemory as u8;
const OWN_DISK: u8 = !(MEMORY | Cause::OtherDisks as u8 | Cause::Headroom as u8);

/// The free space is measured at least this often when there is little left.
const CHECK_MIN: Duration = Duration::from_millis(100);
/// Between two looks at it, whoever wants one.
const LOOK_PAUSE: Duration = Duration::from_millis(2);
/// How often threads give back what is free during a memory alarm.
const RELEASING: Duration = Duration::from_secs(1);
/// As fast as disks are filled, in bytes a second.
const FILLING_MAX: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct Alarms {
    causes: AtomicU8,
    /// Changes are told in the order in which they are made, or the last word might be the wrong one.
    changing: Mutex<()>,
    usage: Mutex<Usage>,
    /// Held by whoever looks at the disk, so that an older look does not undo a newer one.
    disk_check: Mutex<DiskCheck>,
    /// Bytes in use above which there is an alarm; 0 while the machine's memory is not known.
    memory_limit: AtomicU64,
    /// Bytes in use, as of the last look.
    memory_used: AtomicU64,
    /// Bytes free below which there is an alarm.
    disk_limit: AtomicU64,
    /// Bytes free, as of the last look.
    disk_free: AtomicU64,
    /// It is the disk of this node that bounds the headroom.
    is_fullest: AtomicBool,
}

impl Alarms {
    /// Whether publishers are blocked, for whatever cause.
    pub(super) fn is_set(&self) -> bool {
        self.causes.load(Ordering::Acquire) != 0
    }

    /// Tells a connection that has just been registered what holds.
    pub(super) fn tell(&self, outbox: &Outbox) {
        // Or it could hear of the end of an alarm first, and stay blocked.
        let _alone = self.changing.lock();
        if let Some(reason) = reason(self.causes.load(Ordering::Acquire)) {
            outbox.push_one(Event::Blocked { reason: reason.into() });
        }
    }

    /// Sets or clears one of the causes, and tells the connections what that changes for them.
    pub(super) fn set(&self, cause: Cause, holds: bool, broker: &Broker) {
        let _alone = self.changing.lock();
        let bit = cause as u8;
        let before = if holds {
            self.causes.fetch_or(bit, Ordering::AcqRel)
        } else {
            self.causes.fetch_and(!bit, Ordering::AcqRel)
        };
        let after = if holds { before | bit } else { before & !bit };
        broker.credit_pool().set_memory_short(after & MEMORY != 0);
        if reason(before) == reason(after) {
            return;
        }
        for (name, mask) in [("memory", MEMORY), ("disk", !MEMORY)] {
            if (before & mask == 0) != (after & mask == 0) {
                let key = if after & mask == 0 { "alarm.cleared" } else { "alarm.set" };
                broker.announce_with(|| Notice::new(key).text("name", name));
            }
        }
        broker
            .registry
            .tell_all(|| reason(after).map_or(Event::Unblocked, |reason| Event::Blocked { reason: reason.into() }));
    }

    pub(super) fn holds(&self, cause: Cause) -> bool {
        self.causes.load(Ordering::Acquire) & cause as u8 != 0
    }

    /// Whether publishers are blocked for want of memory here, and of disk. Headroom counts whoever lacks it: no other node knows of that.
    pub(super) fn are_set(&self) -> (bool, bool) {
        (self.holds(Cause::Memory), self.holds(Cause::Headroom) || self.is_own_disk_short())
    }

    /// Whether this node has too little memory, and not only by a watermark of 0, with which operators block publishers for a while.
    pub(super) fn is_memory_short(&self) -> bool {
        self.holds(Cause::Memory) && self.memory_limit.load(Ordering::Relaxed) > 0
    }

    /// Whether publishers are blocked for the disk of this node, so that another one might lead better.
    pub(super) fn is_own_disk_short(&self) -> bool {
        let lacks_headroom = self.holds(Cause::Headroom) && self.is_fullest.load(Ordering::Relaxed);
        lacks_headroom || self.causes.load(Ordering::Acquire) & OWN_DISK != 0
    }

    /// Whether publishers are blocked for the disks of other nodes alone.
    pub(super) fn waits_for_other_disks(&self) -> bool {
        (self.holds(Cause::OtherDisks) || self.holds(Cause::Headroom)) && !self.is_own_disk_short()
    }

    /// Every cause by name, and whether it holds.
    pub(super) fn causes(&self) -> [(&'static str, bool); 8] {
        [
            ("memory", Cause::Memory),
            ("disk_free_space", Cause::FreeSpace),
            ("wal_full", Cause::WalFull),
            ("log_full", Cause::LogFull),
            ("reads_stalled", Cause::ReadsStalled),
            ("other_node_memory", Cause::OtherMemory),
            ("other_node_disks", Cause::OtherDisks),
            ("disk_headroom", Cause::Headroom),
        ]
        .map(|(name, cause)| (name, self.holds(cause)))
    }

    /// Bytes in use, and bytes above which there is an alarm.
    pub(super) fn memory(&self) -> (u64, u64) {
        (self.memory_used.load(Ordering::Relaxed), self.memory_limit.load(Ordering::Relaxed))
    }

    /// Bytes free, and bytes below which there is an alarm.
    pub(super) fn disk(&self) -> (u64, u64) {
        (self.disk_free.load(Ordering::Relaxed), self.disk_limit.load(Ordering::Relaxed))
    }
}

/// Moves the watermark. The alarm it sets or clears is in force when this returns: whatever a connection reads from its
/// socket afterwards is held back, or not.
pub(super) fn set_memory_limit(shared: &Shared, bytes: u64) {
    shared.alarms.memory_limit.store(bytes, Ordering::Relaxed);
    check_memory(shared);
}

/// Moves the limit of free disk space, with effect when this returns.
pub(super) fn set_disk_limit(shared: &Shared, bytes: u64, data_dir: &Path) {
    shared.alarms.disk_limit.store(bytes, Ordering::Relaxed);
    check_disk(shared, data_dir);
}

/// Blocks publishers for the sake of other nodes, or ends that.
pub(super) fn heed(shared: &Shared, alarms: OtherAlarms) {
    for (cause, holds) in [(Cause::OtherMemory, alarms.memory), (Cause::OtherDisks, alarms.disk)] {
        if shared.alarms.holds(cause) != holds {
            tracing::warn!(?cause, blocks_publishers = holds, "an alarm of the cluster has changed");
            shared.alarms.set(cause, holds, &shared.broker);
        }
    }
}

/// As `connection.blocked` says it.
fn reason(causes: u8) -> Option<&'static str> {
    let memory = causes & MEMORY != 0;
    let disk = causes & !MEMORY != 0;
    match (memory, disk) {
        (false, false) => None,
        (true, false) => Some("low on memory"),
        (false, true) => Some("low on disk"),
        (true, true) => Some("low on memory & low on disk"),
    }
}

pub(super) fn start(shared: &Arc<Shared>, config: &Config, cluster: Option<&Arc<Cluster>>) {
    let (memory, storage, data_dir) = (&config.memory, &config.storage, &config.node.data_dir);
    let total = machine_memory();
    match total {
        None => tracing::warn!("the machine's memory is not known: there is no memory alarm"),
        Some(total) => {
            let watermark = memory.high_watermark.bytes(total);
            tracing::info!(watermark_mib = watermark >> 20, "above this watermark publishers will be blocked");
            shared.alarms.memory_limit.store(watermark, Ordering::Relaxed);
            shared.tasks.spawn(watch_memory(Arc::clone(shared), memory.check_interval));
        }
    }
    let limit = storage.disk_free_limit.bytes(total.unwrap_or(0));
    tracing::info!(limit_mib = limit >> 20, "with less free disk space than this publishers will be blocked");
    shared.alarms.disk_limit.store(limit, Ordering::Relaxed);
    // Before the first client comes.
    measure_headroom(shared, cluster.map(AsRef::as_ref), data_dir);
    shared.tasks.spawn(watch_disk(Arc::clone(shared), cluster.cloned(), data_dir.clone(), storage.disk_check_interval));
}

async fn watch_memory(shared: Arc<Shared>, interval: Duration) {
    loop {
        check_memory(&shared);
        shared.clock.next_multiple(interval).await;
    }
}

/// Has the runtime that it runs on give back what is free, as long as this node has too little memory.
pub(super) async fn keep_releasing(shared: Arc<Shared>) {
    loop {
        shared.clock.next_multiple(RELEASING).await;
        if shared.alarms.holds(Cause::Memory) {
            // The alarm leaves its threads nothing to do, and so would never end.
            releasing::release(&tokio::runtime::Handle::current());
        }
    }
}

fn check_memory(shared: &Shared) {
    let Some((resident, _)) = resident() else { return };
    // Held to the end: whoever looks at the same time must not set what the other one clears.
    let mut usage = shared.alarms.usage.lock();
    let used = usage.used(resident, shared.broker.held());
    shared.alarms.memory_used.store(used, Ordering::Relaxed);
    let (_, watermark) = shared.alarms.memory();
    let alarm = used > watermark;
    // What can leave memory does, so that the alarm ends even if nobody consumes.
    shared.broker.limit_memory(alarm.then_some(watermark / 4));
    shared.intakes.limit(used, watermark);
    // A watermark of 0 is how operators block publishers for a while.
    let limit = if watermark == 0 { u64::MAX } else { watermark };
    // The node of a relayed client has its publishes as well, and may be this one.
    shared.broker.limit_transactions(limit / if shared.is_of_cluster { 4 } else { 2 });
    shared.broker.credit_pool().limit_replies(limit / 8);
    shared.broker.credit_pool().limit_overdrafts(limit / 8);
    shared.broker.limit_deliveries(used, limit);
    shared.broker.limit_letters(used, limit, shared.alarms.holds(Cause::OtherMemory));
    if shared.alarms.holds(Cause::Memory) == alarm {
        return;
    }
    shared.alarms.set(Cause::Memory, alarm, &shared.broker);
    let (used_mib, watermark_mib) = (used >> 20, watermark >> 20);
    if alarm {
        tracing::warn!(used_mib, watermark_mib, "memory alarm is set: publishers are blocked");
    } else {
        tracing::info!(used_mib, watermark_mib, "memory alarm is cleared");
    }
}

/// What the system has said of the free space.
#[derive(Debug, Default)]
struct DiskCheck {
    /// Bytes, when it last told.
    free: Option<u64>,
    is_failing: bool,
}

/// Bytes free; none if they could never be measured.
fn check_disk(shared: &Shared, data_dir: &Path) -> Option<u64> {
    let mut check = shared.alarms.disk_check.lock();
    match free_space(data_dir) {
        Ok(free) => *check = DiskCheck { free: Some(free), is_failing: false },
        Err(_) if check.is_failing => {}
        Err(error) => {
            tracing::error!(%error, "the free disk space cannot be measured: until it can, the disk alarm stays as it is");
            check.is_failing = true;
        }
    }
    let free = check.free?;
    shared.alarms.disk_free.store(free, Ordering::Relaxed);
    let (_, limit) = shared.alarms.disk();
    let alarm = free < limit;
    if shared.alarms.holds(Cause::FreeSpace) != alarm {
        let (free_mib, limit_mib) = (free >> 20, limit >> 20);
        if alarm {
            tracing::warn!(free_mib, limit_mib, "disk alarm is set: publishers are blocked");
        } else {
            tracing::info!(free_mib, limit_mib, "disk alarm is cleared");
        }
        shared.alarms.set(Cause::FreeSpace, alarm, &shared.broker);
    }
    Some(free)
}

/// Looks at the disk by the clock, and whenever the log or publishers have taken much.
async fn watch_disk(shared: Arc<Shared>, cluster: Option<Arc<Cluster>>, data_dir: PathBuf, interval: Duration) {
    let (headroom, mut awaited) = (shared.broker.headroom(), None);
    loop {
        let Some(free) = measure_headroom(&shared, cluster.as_deref(), &data_dir) else {
            tokio::time::sleep(interval).await;
            continue;
        };
        awaited = awaited.or_else(|| Some(Instant::now())).filter(|_| headroom.is_awaited());
        // Not for those who had only used up what the last look had found.
        let is_lacking = awaited.is_some_and(|since| since.elapsed() >= CHECK_MIN);
        if shared.alarms.holds(Cause::Headroom) != is_lacking {
            if is_lacking {
                tracing::warn!(
                    free_mib = free >> 20,
                    "more is published than the disks can take: publishers are blocked"
                );
            } else {
                tracing::info!("no publish waits for disk space any more");
            }
            shared.alarms.set(Cause::Headroom, is_lacking, &shared.broker);
        }
        let pause = if awaited.is_some() { CHECK_MIN } else { next_check(free, shared.alarms.disk().1, interval) };
        tokio::time::sleep(LOOK_PAUSE).await;
        let _ = tokio::time::timeout(pause, headroom.look_wanted()).await;
    }
}

/// Bytes that are free for messages, here and on most nodes; none when they cannot be measured.
fn measure_headroom(shared: &Shared, cluster: Option<&Cluster>, data_dir: &Path) -> Option<u64> {
    let mut least = None;
    shared.broker.headroom().measure(|| {
        let log = shared.broker.log();
        // Before and after: it may be lent or paid back in between.
        let debt = log.reserve_debt();
        let usable = |free: u64| if log.is_short() { 0 } else { free.saturating_sub(debt.max(log.reserve_debt())) };
        let own = check_disk(shared, data_dir).map(usable);
        least = own.map(|own| own.min(cluster.map_or(u64::MAX, Cluster::others_space)));
        shared.alarms.is_fullest.store(least == own, Ordering::Relaxed);
        least.unwrap_or(u64::MAX)
    });
    least
}

/// Half the time in which the space above the limit could be filled; while the alarm is set, often, so that it ends soon.
fn next_check(free: u64, limit: u64, interval: Duration) -> Duration {
    let until_full = Duration::from_millis(free.saturating_sub(limit) / 2 / (FILLING_MAX / 1000));
    until_full.clamp(CHECK_MIN, interval.max(CHECK_MIN))
}

/// How much of the resident memory is in use. The allocator keeps what messages have left behind for those to come: an
/// idle broker whose queues were emptied may stay as large as it was, and must take publishes all the same.
#[derive(Debug, Default)]
struct Usage {
    resident: u64,
    /// The most that messages took, less what the system has got back since.
    peak: u64,
}

impl Usage {
    /// `held` is what messages take now.
    fn used(&mut self, resident: u64, held: u64) -> u64 {
        let returned = self.resident.saturating_sub(resident);
        self.resident = resident;
        self.peak = self.peak.saturating_sub(returned).max(held);
        // A body in several queues counts in each, so the difference may be more than was ever free.
        resident.saturating_sub(self.peak - held).max(held.min(resident))
    }
}

/// Resident memory of this process, in bytes, and how much of it is in files.
pub(super) fn resident() -> Option<(u64, u64)> {
    const PAGE: u64 = 4096;
    /// To open it costs more than to read it, and may fail when clients have taken all descriptors.
    static STATM: Mutex<Option<File>> = Mutex::new(None);
    let (mut file, mut bytes) = (STATM.lock(), [0; 128]);
    *file = file.take().or_else(|| File::open("/proc/self/statm").ok());
    let length = file.as_ref()?.read_at(&mut bytes, 0).ok()?;
    let statm = str::from_utf8(&bytes[..length]).ok()?;
    let mut pages = statm.split(' ').map(|pages| pages.parse::<u64>().ok());
    Some((pages.nth(1)?? * PAGE, pages.next()?? * PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_joined() {
        assert_eq!(reason(0), None);
        assert_eq!(reason(1), Some("low on memory"));
        for disk in [2, 4, 8, 16, 30] {
            assert_eq!(reason(disk), Some("low on disk"));
            assert_eq!(reason(disk | 1), Some("low on memory & low on disk"));
        }
    }

    #[test]
    fn free_space_is_measured_the_more_often_the_less_there_is() {
        let interval = Duration::from_secs(10);
        let check = |free_gib: u64, limit_gib: u64| next_check(free_gib << 30, limit_gib << 30, interval);
        assert_eq!(check(1000, 1), interval);
        assert!((4000..6000).contains(&check(11, 1).as_millis()));
        assert_eq!(check(1, 1), CHECK_MIN);
        assert_eq!(check(1, 5), CHECK_MIN);
    }

    #[test]
    fn memory_left_behind_by_messages_is_not_in_use() {
        let mut usage = Usage::default();
        assert_eq!(usage.used(10, 0), 10);
        assert_eq!(usage.used(110, 100), 110);
        assert_eq!(usage.used(110, 20), 30, "the allocator keeps 80");
        assert_eq!(usage.used(110, 90), 100, "and uses them again");
        assert_eq!(usage.used(40, 20), 30, "the system got 70 of the 80 back");
        assert_eq!(usage.used(60, 20), 50, "something else grows");
    }

    #[test]
    fn shared_bodies_do_not_hide_what_is_in_use() {
        let mut usage = Usage::default();
        assert_eq!(usage.used(100, 1000), 100, "ten queues share each body");
        assert_eq!(usage.used(100, 100), 100, "nine of them were emptied");
    }
}
