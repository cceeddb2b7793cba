//! The log of definitions and its snapshots: what a broker reads of them when it begins, and writes while it runs.

use std::collections::BTreeSet;
use std::io;

use crate::log::storage::is_shortage;
use crate::log::{
    self, Batch, CommitError, Head, Log, LogError, LogId, METADATA, Range, RecoveredLog, Report, Severity, Storage,
};
use crate::model::narrow::narrow;
use crate::raft::ALL;

use super::definitions::{self, Change, FileError, Loaded};
use super::journal::{Held, Submission};
use super::metadata::Metadata;
use super::origins::ORIGINS;
use super::recovery::queues_of;
use super::{Broker, BrokerSettings, OpenError, memos, tell};

/// Changes in the log after which the next snapshot is due, at least; it is more when there is much to write.
const SNAPSHOT_CHANGES_MIN: u64 = 1000;
/// Bytes of a snapshot for which a round of maintenance goes without one: a large one for each WAL file would cost more than the messages.
const SNAPSHOT_REST_BYTES: usize = 32 * 1024;
/// So many bytes count as one more change: each that concerns a user has all of the user's permissions.
const BYTES_AS_CHANGE: usize = 1024;
/// Entries of the definitions' log read at once.
const READ_ENTRIES: u64 = 4096;
/// Bytes of a snapshot that is one record of the log. With a little more no node could read it again.
const SHARED_SNAPSHOT_MAX: usize = log::RECORD_MAX - (16 << 20);

/// The bytes of a snapshot that is larger.
#[derive(Debug, thiserror::Error)]
#[error("the definitions have {0} bytes, and nodes share at most {SHARED_SNAPSHOT_MAX} at once")]
pub struct TooLarge(usize);

/// Where the definitions stand in the log.
#[derive(Default)]
pub(super) struct DefinitionsLog {
    next_index: u64,
    /// Changes the newest snapshot does not have.
    since_snapshot: u64,
    /// Changes of the newest snapshot itself, or so.
    snapshot_changes: u64,
    /// Up to here entries are dead: the older snapshot has them.
    dead_through: u64,
    has_snapshot: bool,
    /// Changes have left the WAL that no snapshot has.
    is_due: bool,
    /// Rounds of maintenance for which that is no reason to store another one.
    rest: usize,
    is_shared: bool,
    mending: Mending,
}

impl DefinitionsLog {
    /// Whether other nodes have it, or may come to: a snapshot is an entry of it then, behind which all that comes before is dead. What
    /// damages it here is not there; while no other votes, files are its second place.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }
}

/// Whether a snapshot from memory makes up for what a shared log loses.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mending {
    /// The log is not shared, the snapshot is too large, or this broker began with less than all: its snapshot would hide the gap from other
    /// nodes, which keep the messages of lost queues for it.
    #[default]
    Impossible,
    Possible,
    /// The log has lost something since the last snapshot: what this broker has in memory may be all there is.
    Wanted,
}

/// The definitions that a broker begins with.
pub(super) struct Replayed {
    pub(super) metadata: Metadata,
    pub(super) definitions: DefinitionsLog,
    /// No definition is known to be lost.
    pub(super) is_complete: bool,
    /// The log is shared, and lacks changes that this node has read from its files.
    pub(super) is_behind_files: bool,
    /// The queues that they had before those were removed that end with a leader.
    pub(super) known: BTreeSet<u64>,
}

impl Replayed {
    /// Of no log.
    pub(super) fn given(metadata: Metadata, is_shared: bool) -> Self {
        let definitions = DefinitionsLog { next_index: 1, is_shared, ..DefinitionsLog::default() };
        Self { metadata, definitions, is_complete: true, is_behind_files: false, known: BTreeSet::new() }
    }

    /// Of a broker that is alone: its newest snapshot, and what the log has beyond that.
    pub(super) fn alone(
        stored: Loaded,
        log: &Log,
        logs: &[RecoveredLog],
        settings: &BrokerSettings,
    ) -> Result<Self, OpenError> {
        let mut metadata = Metadata::new(settings);
        let through = stored.through;
        let snapshot_changes = stored.changes.len() as u64;
        replay(&mut metadata, stored.changes);
        let own = logs.iter().find(|log| log.log == METADATA);
        let (since_snapshot, is_complete) = read_changes(log, own, through, &mut metadata)?;
        let definitions = DefinitionsLog {
            next_index: own.map_or(1, |log| log.next_index).max(through + 1),
            since_snapshot,
            snapshot_changes,
            dead_through: stored.keep_after,
            has_snapshot: through > 0,
            // The start has flushed the WAL, and the stop may have come during a rest.
            is_due: since_snapshot > 0 && through > 0 && is_complete,
            ..DefinitionsLog::default()
        };
        Ok(Self { metadata, definitions, is_complete, is_behind_files: false, known: BTreeSet::new() })
    }

    /// As the log has them that several nodes keep. Where this node was alone, the files of
    /// that time are their beginning, until there is a snapshot in the log; and they stand in for what that has lost.
    pub(super) fn shared(
        disk: &dyn Storage,
        log: &Log,
        logs: &[RecoveredLog],
        settings: &BrokerSettings,
    ) -> Result<Self, OpenError> {
        let (mut metadata, recovered) = (Metadata::shared(settings), logs.iter().find(|log| log.log == METADATA));
        let next_index = recovered.map_or(1, |log| log.next_index);
        let live =
            recovered.into_iter().flat_map(|log| &log.chunks).map(|chunk| chunk.first).min().unwrap_or(next_index);
        let mut definitions = DefinitionsLog { next_index, is_shared: true, ..DefinitionsLog::default() };
        let (mut through, mut changes, mut following, mut first) = (0, Vec::new(), Vec::new(), live);
        while first < next_index {
            let last = (first + READ_ENTRIES - 1).min(next_index - 1);
            let read = log.read(METADATA, first, last)?;
            tell(&read.reports);
            for entry in read.entries {
                if let Ok(snapshot) = definitions::decode_snapshot(&entry.payload) {
                    definitions.snapshot_changes = weight(snapshot.changes.len(), &entry.payload);
                    (through, changes) = (entry.head.index, snapshot.changes);
                    definitions.dead_through = through - 1;
                    following.clear();
                } else {
                    following.push(entry);
                }
            }
            first = last + 1;
        }
        let has_all = next_index > 1 && through + following.len() as u64 == next_index - 1;
        let mut is_behind_files = false;
        if through == 0 || !has_all {
            match definitions::load(disk) {
                Ok(stored) => {
                    tell(&stored.reports);
                    if stored.through > through {
                        (through, changes) = (stored.through, stored.changes);
                        (definitions.next_index, is_behind_files) = (next_index.max(through + 1), true);
                    }
                }
                Err(error @ FileError::AllDamaged(_)) if has_all || through > 0 => {
                    tracing::warn!("{error}; the log is used instead")
                }
                Err(error) => return Err(error.into()),
            }
        }
        replay(&mut metadata, changes);
        let (mut expected, mut is_complete) = (through + 1, true);
        for entry in following.into_iter().filter(|entry| entry.head.index > through) {
            let index = entry.head.index;
            is_complete &= !report_gap(expected, index);
            expected = index + 1;
            let change = Change::decode(&entry.payload).map_err(|error| OpenError::Change { index, error })?;
            replay(&mut metadata, vec![change]);
            definitions.since_snapshot += weight(1, &entry.payload);
        }
        is_complete &= !report_gap(expected, next_index);
        // With the only file of a log it is lost that there was one. A gap tells whoever leads next.
        if definitions.next_index == 1 && logs.iter().any(|log| log.log != ORIGINS && !log.chunks.is_empty()) {
            (is_complete, definitions.next_index) = (false, 2);
        }
        // A broker that has lost its users is no new one, which would get the default user.
        definitions.has_snapshot = through > 0 || !is_complete;
        // How old the files are is not known; but they may be all that is left of what is missing here.
        definitions.is_due = is_complete;
        definitions.mending = if is_complete { Mending::Possible } else { Mending::Impossible };
        Ok(Self { metadata, definitions, is_complete, is_behind_files, known: BTreeSet::new() })
    }

    /// Of a log that has lost something: messages of no queue may be those of one whose declaration was the last change. No gap tells of
    /// that, so one is made, for whoever reads the log later.
    pub(super) fn doubt_the_end(&mut self, logs: &[RecoveredLog]) {
        let known: BTreeSet<u64> = queues_of(self.metadata.topology()).iter().map(|queue| queue.id.0).collect();
        let is_of_a_queue = |log: LogId| ![METADATA, ORIGINS].contains(&log) && !memos::is_log(log);
        let is_orphan =
            |it: &RecoveredLog| is_of_a_queue(it.log) && !it.chunks.is_empty() && !known.contains(&it.log.0);
        if !self.is_complete || !logs.iter().any(is_orphan) {
            return;
        }
        let text = "definitions: the last changes are not in the log: they are lost".to_owned();
        tell(&[Report { severity: Severity::Loss, text }]);
        let definitions = &mut self.definitions;
        (self.is_complete, definitions.has_snapshot, definitions.is_due) = (false, true, false);
        (definitions.next_index, definitions.mending) = (definitions.next_index + 1, Mending::Impossible);
        self.metadata.reserve_anew();
    }
}

impl Broker {
    /// Whether the data directory had no definitions: those the configuration begins with are to be made.
    #[must_use]
    pub fn is_new(&self) -> bool {
        !self.definitions.lock().has_snapshot && self.topology.load().users.is_empty()
    }

    /// Hands the durable changes to the journal.
    pub(super) fn log_definitions(&self, metadata: &mut Metadata) {
        let changes = metadata.take_changes();
        if changes.is_empty() {
            return;
        }
        let mut log = self.definitions.lock();
        let mut batch = self.journal.spare();
        let mut encoded = Vec::new();
        for change in &changes {
            encoded.clear();
            change.encode(&mut encoded);
            batch.append(&head(log.next_index, encoded.len()), &[&encoded], &[]);
            log.next_index += 1;
            log.since_snapshot += weight(1, &encoded);
        }
        batch.set_urgent();
        self.submit(Submission {
            batch,
            held: Held { turn: Some(self.common.uncommitted.add(&changes)), ..Held::default() },
        });
    }

    /// Stores a snapshot when enough has changed since the last, or when changes have left the WAL: they are in two files
    /// then, of which one may be damaged. Whether it did.
    pub(super) fn store_definitions_if_due(&self, have_left_the_wal: bool) -> Result<bool, CommitError> {
        let (has_other_voters, mut log) = (self.log.has_other_voters(), self.definitions.lock());
        // The files are removed meanwhile.
        log.is_due |= has_other_voters;
        let many = log.since_snapshot >= SNAPSHOT_CHANGES_MIN.max(log.snapshot_changes);
        log.is_due |= have_left_the_wal && (log.since_snapshot > 0 || log.is_shared);
        log.rest = log.rest.saturating_sub(1);
        let is_needed = many || log.mending == Mending::Wanted && log.rest == 0;
        let (due, is_shared) = (is_needed || log.is_due && log.rest == 0, log.is_shared);
        drop(log);
        if is_shared && !is_needed {
            return if due && !has_other_voters { self.copy_definitions() } else { Ok(false) };
        }
        match due.then(|| self.store_definitions()) {
            None => Ok(false),
            Some(Ok(())) => Ok(true),
            // The log has to be maintained first, which is what the caller does.
            Some(Err(CommitError::Full)) => Ok(false),
            Some(Err(error)) => Err(error),
        }
    }

    /// The log has lost something, which may be of the definitions: nodes that it fills, and the next that leads, are not to lack that.
    pub(super) fn doubt_definitions(&self) {
        let mut log = self.definitions.lock();
        if log.mending == Mending::Possible {
            log.mending = Mending::Wanted;
        }
    }

    /// Shares a snapshot at once if definitions were given up as lost. To be called when the log was read for another node, before that
    /// gets it: so the snapshot precedes the proposal that lets it vote.
    pub fn mend_definitions(&self) {
        let log = self.definitions.lock();
        let has_gap = log.mending != Mending::Impossible && self.log.lacks_any(METADATA, log.dead_through + 1);
        drop(log);
        if has_gap {
            self.store_definitions().expect("what is shared is only submitted");
        }
    }

    /// Stores a snapshot of the definitions; what the one before it has is dead in the log.
    pub fn store_definitions(&self) -> Result<(), CommitError> {
        let _alone = self.storing.lock();
        let metadata = self.metadata.lock();
        let mut log = self.definitions.lock();
        let through = log.next_index - 1;
        let changes = metadata.durable();
        let snapshot = definitions::encode_snapshot(&changes, through);
        log.snapshot_changes = weight(changes.len(), &snapshot);
        if log.is_shared {
            if log.mending == Mending::Wanted {
                (log.mending, log.rest) = (Mending::Possible, snapshot.len() / SNAPSHOT_REST_BYTES);
            }
            if let Err(error) = self.submit_snapshot(&mut log, &snapshot) {
                tracing::warn!("{error}: the log keeps each of their changes, and grows, until some are deleted");
                // Deletions are short: they would never weigh as much as this.
                (log.since_snapshot, log.mending) = (0, Mending::Impossible);
                log.snapshot_changes = log.snapshot_changes.min(100 * SNAPSHOT_CHANGES_MIN);
            }
            return Ok(());
        }
        // Changes that are not in the log yet are in the snapshot: it may be ahead, never behind.
        let since = log.since_snapshot;
        log.since_snapshot = 0;
        drop(log);
        drop(metadata);
        // A queue that the snapshot has no more is not to end before what precedes its end in the log is durable: letters of
        // messages that died in it.
        let written = self.write_log();
        let stored = written.and_then(|_| definitions::store(&*self.disk, &snapshot).map_err(commit_error));
        let mut log = self.definitions.lock();
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => {
                log.since_snapshot += since;
                return Err(error);
            }
        };
        tell(&stored.reports);
        let keep_after = stored.keep_after;
        log.has_snapshot = true;
        (log.is_due, log.rest) = (false, snapshot.len() / SNAPSHOT_REST_BYTES);
        let dead = Range { first: log.dead_through + 1, last: keep_after };
        log.dead_through = log.dead_through.max(keep_after);
        drop(log);
        if dead.first <= dead.last {
            let mut batch = Batch::default();
            batch.settle(METADATA, &[dead]);
            self.submit(Submission { batch, ..Submission::default() });
        }
        Ok(())
    }

    /// Stores a file of definitions that could be shared, at a moment when all of them are committed: so it stays true of the log whoever
    /// leads later. Whether it did.
    fn copy_definitions(&self) -> Result<bool, CommitError> {
        let _alone = self.storing.lock();
        let committed = self.log.next_entries(ALL).of(METADATA);
        let (metadata, mut log) = (self.metadata.lock(), self.definitions.lock());
        if log.next_index != committed || committed <= 1 {
            return Ok(false);
        }
        let snapshot = definitions::encode_snapshot(&metadata.durable(), committed - 1);
        log.rest = snapshot.len() / SNAPSHOT_REST_BYTES;
        drop((log, metadata));
        match definitions::store(&*self.disk, &snapshot) {
            Ok(stored) => tell(&stored.reports),
            // Nothing waits for it.
            Err(FileError::Io { error, .. }) if is_shortage(&error) => return Ok(false),
            Err(error) => return Err(commit_error(error)),
        }
        self.definitions.lock().is_due = false;
        Ok(true)
    }

    /// Puts a snapshot where other nodes have it, too.
    pub(super) fn share_definitions(&self) -> Result<(), TooLarge> {
        let (metadata, mut log) = (self.metadata.lock(), self.definitions.lock());
        let snapshot = definitions::encode_snapshot(&metadata.durable(), log.next_index - 1);
        self.submit_snapshot(&mut log, &snapshot)
    }

    fn submit_snapshot(&self, log: &mut DefinitionsLog, snapshot: &[u8]) -> Result<(), TooLarge> {
        if snapshot.len() > SHARED_SNAPSHOT_MAX {
            return Err(TooLarge(snapshot.len()));
        }
        let index = log.next_index;
        let mut batch = self.journal.spare();
        batch.append(&head(index, snapshot.len()), &[snapshot], &[]);
        batch.settle(METADATA, &[Range { first: log.dead_through + 1, last: index - 1 }]);
        batch.set_urgent();
        (log.next_index, log.dead_through) = (index + 1, index - 1);
        (log.since_snapshot, log.has_snapshot) = (0, true);
        self.submit(Submission { batch, ..Submission::default() });
        Ok(())
    }
}

fn head(index: u64, length: usize) -> Head {
    Head {
        log: METADATA,
        index,
        time: 0,
        deadline: u64::MAX,
        cost: narrow(length, "a definition comes in a frame or a body below 4 GiB"),
        class: 0,
        transient: false,
        of_stream: false,
    }
}

/// A full disk passes, as does any shortage; anything else does not.
fn commit_error(error: FileError) -> CommitError {
    match error {
        FileError::Io { path, error, .. } if is_shortage(&error) => CommitError::NoSpace { path, error },
        FileError::Io { path, action, error } => LogError::Io { path, action, error }.into(),
        other @ (FileError::NoSnapshot(_) | FileError::Foreign { .. } | FileError::AllDamaged(_)) => {
            let error = io::Error::other(other.to_string());
            LogError::Io { path: "definitions".to_owned(), action: "store", error }.into()
        }
    }
}

pub(super) fn replay(metadata: &mut Metadata, changes: Vec<Change>) {
    for change in changes {
        if let Err(error) = metadata.replay(change) {
            tell(&[Report { severity: Severity::Loss, text: format!("definitions: {error}") }]);
        }
    }
}

/// Replays what the log has beyond the snapshot. How many changes that were, and whether all were there.
fn read_changes(
    log: &Log,
    recovered: Option<&RecoveredLog>,
    through: u64,
    metadata: &mut Metadata,
) -> Result<(u64, bool), OpenError> {
    let Some(recovered) = recovered else { return Ok((0, true)) };
    let mut is_complete = true;
    let mut expected = through + 1;
    while expected < recovered.next_index {
        let last = (expected + READ_ENTRIES - 1).min(recovered.next_index - 1);
        let read = log.read(METADATA, expected, last)?;
        tell(&read.reports);
        for entry in read.entries {
            let index = entry.head.index;
            is_complete &= !report_gap(expected, index);
            expected = index + 1;
            let change = Change::decode(&entry.payload).map_err(|error| OpenError::Change { index, error })?;
            replay(metadata, vec![change]);
        }
        is_complete &= !report_gap(expected, last + 1);
        expected = last + 1;
    }
    Ok((recovered.next_index - 1 - through.min(recovered.next_index - 1), is_complete))
}

/// What it takes to read so many changes again, in small ones.
fn weight(changes: usize, encoded: &[u8]) -> u64 {
    (changes + encoded.len() / BYTES_AS_CHANGE) as u64
}

/// Whether changes are missing.
fn report_gap(expected: u64, found: u64) -> bool {
    if found > expected {
        let text = format!("definitions: the changes {expected} to {} are not in the log: they are lost", found - 1);
        tell(&[Report { severity: Severity::Loss, text }]);
    }
    found > expected
}
