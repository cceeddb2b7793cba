//! The data directory of a node of a cluster: opened, made the first of a cluster, or given up when it is damaged.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use crate::broker;
use crate::config::{NAME_FILE, name_note, noted_name};
use crate::disk::Disk;
use crate::log::storage::{is_full, is_shortage};
use crate::log::{self, Batch, CommitError, Copies, GroupState, Log, LogError, Opened, Promise, Writer};
use crate::raft::{ALL, Members, Node, check_peers};

use super::super::adjustments::{Departure, Destination};
use super::super::{ServerError, Waiting};

/// The file that says that something is lost here which other nodes have. Not the log's directory of damaged files: what a broker
/// has lost while it was alone, nobody has.
const DAMAGED: &str = "repair";
/// The file that says that the node is to go on without the others that it knows. `warren ctl force_boot` makes it.
const FORCE_BOOT: &str = "force_boot";
/// Its name once a start has found that no other node leads.
const FORCED: &str = "force_boot.confirmed";
/// The file that says that all is to be given up, for a cluster of this node alone.
const RESET: &str = "reset";
/// The file of the nodes that are asked while the log knows of none: a line `name=address` for each.
const REMEMBERED: &str = "nodes";
/// Its name until all is given up, for the cluster of those.
const JOIN: &str = "join";
/// The file that says which cluster is to take this node in while the log knows of none: a line `name=cluster`, see [`Destination`].
const DESTINATION: &str = "destination";
/// The file of the nodes whose logs have diverged from this one: a line `name=address` for each.
const DIVERGED: &str = "diverged";

/// Whether a node that belongs to no cluster begins one with what it has had alone. If several did, they would be as many brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Founding {
    /// With nothing: it has just been reset.
    Anew,
    /// It names no other node.
    Always,
    /// It is the first of `cluster.peers`. A broker that has never stored a message is likelier the new machine of a cluster that is
    /// there: packages start one when they are installed.
    IfUsed,
    Never,
}

/// Why a node does not start that may not found a cluster.
pub(super) fn was_alone(data_dir: &Path) -> ServerError {
    ServerError::Cluster(format!(
        "{} has the data of a broker that was alone, and the configuration names other nodes: it could become a \
         second broker beside them. If the cluster is to have these data, start this node, and no other, once without \
         cluster.peers and cluster.dns. If they are not wanted, start with an empty node.data_dir",
        data_dir.display()
    ))
}

/// Opens the log, whose only member this node is if it was alone before or has just been reset. Also whether something is lost that others have: then this
/// node takes no part. None if it was alone and may not found a cluster.
pub(super) fn open_log(
    data_dir: &Path,
    disk: &Arc<Disk>,
    options: log::Options,
    founder: &Members,
    founding: Founding,
) -> Result<Option<(Log, Writer, bool)>, LogError> {
    // The node would vote without what it has promised to keep.
    if is_noted(data_dir, log::PEERS)? && log::missing_wal(&**disk).is_some() {
        note_damage(data_dir).map_err(|error| LogError::Io { path: DAMAGED.to_owned(), action: "write", error })?;
    }
    let (mut waiting, mut was_lost) = (Waiting::default(), false);
    let Opened { log, mut writer, reports, logs } = loop {
        let opened = Log::open(Arc::clone(disk) as _, options).inspect_err(|unopened| {
            waiting.tell_found(&unopened.reports);
            // The next attempt may not find it: on a full disk the manifest goes.
            was_lost |= unopened.reports.iter().any(|report| report.severity == log::Severity::Loss);
        });
        if was_lost && is_noted(data_dir, log::PEERS).is_ok_and(|is_noted| is_noted) {
            // For the next start. Without room for it, it is tried again with each attempt.
            let _ = note_damage(data_dir);
        }
        match opened.map_err(|unopened| unopened.error) {
            Err(LogError::Io { error, .. })
                if is_full(&error) && log::release_reserve(&**disk)
                    || is_shortage(&error) && waiting.pause(&error, &error) => {}
            opened => break opened?,
        }
    };
    broker::tell(&reports);
    founder.iter().for_each(|(own, _)| check_peers(&log, own.node));
    if founding == Founding::Anew {
        // Before it listens: its former cluster would take in a node that has nothing.
        found_on(&log, &mut writer, &alone(founder))?;
        end_reset(data_dir)?;
    } else if log.group(ALL).is_none() && logs.iter().any(|log| log.next_index > 1) {
        let is_used = logs.iter().any(|other| other.log != log::METADATA && other.next_index > 1);
        if founding == Founding::Never || founding == Founding::IfUsed && !is_used {
            return Ok(None);
        }
        // None may vote before the broker has put its definitions into the log.
        found_on(&log, &mut writer, &alone(founder))?;
        tracing::info!("what this node had alone belongs to a cluster from now on: nodes that join get it");
    }
    let knows_nobody = founding == Founding::Always && !log.has_peers() && !is_noted(data_dir, REMEMBERED)?;
    let is_memberless = log.group(ALL).is_some_and(|group| member_count(&group) == 0 && !group.is_joining());
    if knows_nobody && is_memberless && logs.iter().any(|log| log.next_index > 1) {
        tracing::error!(
            "it is lost who belongs to the cluster: this node has had no others, and goes on with what is left"
        );
        commit(&log, &mut writer, &log.taking_over(ALL, &alone(founder).bytes()).expect("the group is known"))?;
    }
    if is_noted(data_dir, FORCED)? {
        go_on_alone(data_dir, &log, &mut writer, founder)?;
    }
    let is_shared = log.has_peers() || log.group(ALL).is_some_and(|group| is_shared(&group));
    if is_shared {
        // Until it is known who is there, nothing that is damaged is given up.
        log.set_copies(Copies::Away);
    }
    if is_shared && (was_lost || is_noted(data_dir, DAMAGED)?) {
        log.give_up(ALL);
    }
    let is_damaged = is_shared && log.group(ALL).is_some_and(|group| group.is_broken);
    // Who belongs to the cluster is the last that a node is told: it counted for nothing yet.
    let is_unfinished = log.group(ALL).is_some_and(|group| member_count(&group) == 0);
    if is_damaged {
        tracing::error!("something is lost here that other nodes have: it is got from them as soon as one leads");
    } else if is_unfinished {
        tracing::warn!("this node had not got all that others have: it begins with that again as soon as one leads");
    }
    Ok(Some((log, writer, is_damaged || is_unfinished)))
}

/// Whether there is such a file. A failure to look is not its absence: an order that is missed would hit a later start.
fn is_noted(data_dir: &Path, name: &str) -> Result<bool, LogError> {
    data_dir.join(name).try_exists().map_err(|error| LogError::Io { path: name.to_owned(), action: "look for", error })
}

/// Sees to it that the data are those of the node with this name, unless an operator has it go on alone with them. Whether they are
/// another node's, and it is not decided yet whether it does: until then it takes no part, as it has not what it has promised to keep.
///
/// # Errors
///
/// Whose they are.
pub(super) fn check_name(data_dir: &Path, name: &str) -> Result<bool, String> {
    let path = data_dir.join(NAME_FILE);
    let noted = match noted_name(data_dir) {
        Ok(Some(noted)) if noted != name => noted,
        Ok(_) => return Ok(false),
        Err(error) if error.raw_os_error().is_some() => return Err(format!("{}: {error}", path.display())),
        Err(error) => {
            tracing::warn!(
                "{}: {error}; it is written anew if this node belongs to its cluster as {name}",
                path.display()
            );
            return Ok(false);
        }
    };
    let is_decided = data_dir.join(FORCED).exists();
    if is_decided || is_force_boot_wanted(data_dir) {
        return Ok(!is_decided);
    }
    Err(format!(
        "{} has the data of the node {noted}, and node.name is {name}. If this is that node, set node.name to {noted} or leave it \
         out, and give {noted} this address where cluster.peers names it. If it is a copy, start with an empty node.data_dir. If no other node is left, force_boot goes on with it as {name}",
        data_dir.display()
    ))
}

pub(super) fn note_name(data_dir: &Path, name: &str) -> io::Result<()> {
    if noted_name(data_dir).is_ok_and(|noted| noted.as_deref() == Some(name)) {
        return Ok(());
    }
    write_whole(data_dir, NAME_FILE, &name_note(name))
}

fn forget_name(data_dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(data_dir.join(NAME_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => std::fs::File::open(data_dir)?.sync_all(),
    }
}

/// Makes this node the only one of a cluster with all that it has, if it has enough.
fn go_on_alone(data_dir: &Path, log: &Log, writer: &mut Writer, founder: &Members) -> Result<(), LogError> {
    // What is damaged is more than nothing, if the others are gone for good; who they were may be what is lost.
    let has_had_all = log.group(ALL).is_some_and(|it| member_count(&it) > 0 || it.is_broken && it.last > 0);
    if let Some(batch) = log.taking_over(ALL, &alone(founder).bytes()).filter(|_| has_had_all) {
        if log.is_broken(ALL) {
            tracing::error!("something was lost here that only other nodes have: force_boot gives that up");
        }
        persist(log, || log.note_peers(false))?;
        commit(log, writer, &batch)?;
        // Not earlier: after a crash the order may be void, and then the data are whose they were.
        for (name, _) in founder.labels().filter_map(|(_, _, label)| label.split_once('=')) {
            note_name(data_dir, name).map_err(not_carried_out(FORCE_BOOT))?;
        }
        // Mostly there is none; one that stays makes the node get everything anew from those who join it.
        let _ = std::fs::remove_file(data_dir.join(DAMAGED));
        tracing::warn!(
            "this node goes on alone with what it has, as force_boot said: other nodes can join it with an empty node.data_dir"
        );
    } else {
        tracing::error!(
            "force_boot is refused, this node cannot go on alone: it has not got all that the others had. Say it on another one, or \
             begin anew with an empty node.data_dir on all"
        );
    }
    let removed = std::fs::remove_file(data_dir.join(FORCED)).and_then(|()| std::fs::File::open(data_dir)?.sync_all());
    removed.map_err(|error| LogError::Io { path: FORCED.to_owned(), action: "remove", error })
}

pub(super) fn is_force_boot_wanted(data_dir: &Path) -> bool {
    data_dir.join(FORCE_BOOT).exists()
}

/// Has the next start go on alone. Not synced: if that is lost, the others are looked for once more.
pub(super) fn confirm_force_boot(data_dir: &Path) -> io::Result<()> {
    std::fs::rename(data_dir.join(FORCE_BOOT), data_dir.join(FORCED))
}

/// What was found before a restart holds no more: the others may have come back since.
///
/// # Errors
///
/// When the disk refuses.
pub(in crate::server) fn doubt_force_boot(data_dir: &Path) -> io::Result<()> {
    let confirmed = data_dir.join(FORCED);
    if confirmed.try_exists()? { std::fs::rename(confirmed, data_dir.join(FORCE_BOOT)) } else { Ok(()) }
}

/// Some node leads: an order to go on alone would split the cluster at the next start.
pub(super) fn cancel_force_boot(data_dir: &Path, why: &str) {
    if std::fs::remove_file(data_dir.join(FORCE_BOOT)).and_then(|()| std::fs::File::open(data_dir)?.sync_all()).is_ok()
    {
        tracing::warn!("force_boot is cancelled: {why}");
    }
}

/// Another cluster than the one that this process would found, which would wait for all of its nodes.
fn alone(founder: &Members) -> Members {
    let labels: Vec<(Node, &str)> = founder.labels().map(|(node, _, label)| (node, label)).collect();
    Members::founding(!founder.id(), &labels)
}

/// Whether a node has a state of the cluster that it can lead with.
pub(super) fn is_whole(log: &Log) -> bool {
    log.group(ALL).is_some_and(|group| !group.is_broken && member_count(&group) > 0)
}

/// Notes for the next start that something is damaged that other nodes have.
///
/// # Errors
///
/// When the disk refuses.
pub(in crate::server) fn note_damage(data_dir: &Path) -> io::Result<()> {
    std::fs::File::create(data_dir.join(DAMAGED))?.sync_all()?;
    std::fs::File::open(data_dir)?.sync_all()
}

/// Removes all that other nodes have, too. What says that the rest is not to be relied on is there first and goes last.
pub(super) fn remove_all(data_dir: &Path) -> io::Result<()> {
    std::fs::File::create(data_dir.join(log::PEERS))?;
    note_damage(data_dir)?;
    for name in ["wal", "segments", log::STREAMS, "definitions", log::LOST, DIVERGED, DAMAGED, log::PEERS] {
        let path = data_dir.join(name);
        match if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) } {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => std::fs::File::open(data_dir)?.sync_all()?,
        }
    }
    Ok(())
}

/// Has the next start give up everything.
///
/// # Errors
///
/// When the disk refuses.
pub(in crate::server) fn note_departure(data_dir: &Path, departure: &Departure) -> io::Result<()> {
    match departure {
        // Now: the next start has its name before it gives up the rest.
        Departure::Reset => write_note(data_dir, RESET, &[]).and_then(|()| forget_name(data_dir)),
        Departure::Join(destination, nodes) => {
            note_destination(data_dir, Some(destination)).and_then(|()| write_note(data_dir, JOIN, nodes))
        }
    }
}

/// Notes whom to ask after everything was removed.
pub(super) fn remember(
    data_dir: &Path,
    destination: Option<&Destination>,
    others: &[(String, String)],
) -> io::Result<()> {
    note_destination(data_dir, destination).and_then(|()| write_note(data_dir, REMEMBERED, others))
}

pub(super) fn note_destination(data_dir: &Path, wanted: Option<&Destination>) -> io::Result<()> {
    if destination(data_dir).is_ok_and(|noted| noted.as_ref() == wanted) {
        return Ok(());
    }
    let line = wanted.map(|it| (it.named.clone(), it.cluster.to_string()));
    write_note(data_dir, DESTINATION, line.as_slice())
}

/// None as well if the file is damaged: it is written anew once the node belongs to a cluster.
pub(super) fn destination(data_dir: &Path) -> Result<Option<Destination>, LogError> {
    let note = read_note(data_dir, DESTINATION);
    if matches!(&note, Err(LogError::Io { error, .. }) if error.raw_os_error().is_some()) {
        return note.map(|_| None);
    }
    let mut note = note.inspect_err(|error| tracing::warn!("{error}; it is not heeded")).unwrap_or_default();
    Ok(note.pop_first().and_then(|(named, cluster)| {
        let cluster = cluster.parse().inspect_err(|error| tracing::warn!("{DESTINATION}: {error}; it is not heeded"));
        Some(Destination { cluster: cluster.ok()?, named })
    }))
}

fn write_note(data_dir: &Path, name: &str, nodes: &[(String, String)]) -> io::Result<()> {
    let lines: String = nodes.iter().map(|(name, address)| super::label(name, address) + "\n").collect();
    write_whole(data_dir, name, &lines)
}

/// Durably, and as a whole or not at all.
fn write_whole(data_dir: &Path, name: &str, text: &str) -> io::Result<()> {
    // Two that write one note would rename each other's unfinished file.
    static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _alone = WRITING.lock();
    let unfinished = data_dir.join(name).with_extension("new");
    let mut file = std::fs::File::create(&unfinished)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(unfinished, data_dir.join(name))?;
    std::fs::File::open(data_dir)?.sync_all()
}

/// Those nodes, by name.
pub(super) fn remembered(data_dir: &Path) -> Result<BTreeMap<String, String>, LogError> {
    read_note(data_dir, REMEMBERED)
}

pub(super) fn note_diverged(data_dir: &Path, nodes: &[(String, String)]) -> io::Result<()> {
    write_note(data_dir, DIVERGED, nodes)
}

pub(super) fn diverged(data_dir: &Path) -> Result<BTreeMap<String, String>, LogError> {
    read_note(data_dir, DIVERGED)
}

fn read_note(data_dir: &Path, name: &str) -> Result<BTreeMap<String, String>, LogError> {
    let text = match std::fs::read_to_string(data_dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text,
    };
    let node = |line: &str| {
        let (name, address) = line.split_once('=').ok_or_else(|| io::Error::other("a line is not name=address"))?;
        Ok((name.to_owned(), address.to_owned()))
    };
    let nodes = text.and_then(|text| text.lines().map(node).collect());
    nodes.map_err(|error| LogError::Io { path: name.to_owned(), action: "read", error })
}

/// Removes what a node has whose last process was told to join others or to be reset. Whether it was the latter, which lasts until
/// [`end_reset`]. The order goes last: a crash leaves it for the next start.
pub(super) fn give_up_as_ordered(data_dir: &Path) -> Result<bool, LogError> {
    let (is_joining, is_reset) = (is_noted(data_dir, JOIN)?, is_noted(data_dir, RESET)?);
    if is_joining || is_reset {
        // It is of other queues from now on. What is left of it is forgotten within a minute.
        let _ = std::fs::remove_dir_all(data_dir.join(super::super::charts::FOLDER));
    }
    if is_joining {
        // An earlier release leaves the note of the cluster that the node gives up.
        let named = destination(data_dir)?.filter(|it| !it.named.is_empty());
        note_destination(data_dir, named.as_ref()).map_err(not_carried_out(JOIN))?;
        let renamed =
            remove_all(data_dir).and_then(|()| std::fs::rename(data_dir.join(JOIN), data_dir.join(REMEMBERED)));
        renamed.and_then(|()| std::fs::File::open(data_dir)?.sync_all()).map_err(not_carried_out(JOIN))?;
    }
    if is_reset {
        remove_all(data_dir).and_then(|()| remember(data_dir, None, &[])).map_err(not_carried_out(RESET))?;
    }
    Ok(is_reset)
}

/// To be called before the node has anything again that somebody relies on.
pub(super) fn end_reset(data_dir: &Path) -> Result<(), LogError> {
    let removed = std::fs::remove_file(data_dir.join(RESET)).and_then(|()| std::fs::File::open(data_dir)?.sync_all());
    removed.map_err(not_carried_out(RESET))
}

fn not_carried_out(order: &'static str) -> impl Fn(io::Error) -> LogError {
    move |error| LogError::Io { path: order.to_owned(), action: "carry out", error }
}

/// Founds a cluster of this node alone on what its log has.
fn found_on(log: &Log, writer: &mut Writer, members: &Members) -> Result<(), LogError> {
    commit(log, writer, &log.founding(ALL, &members.bytes()))?;
    // Nodes that join get what is in segments: all there is has to be there, however long nobody writes anything.
    log.seal();
    let mut next = Batch::default();
    next.promise(ALL, Promise::of_term(1));
    commit(log, writer, &next)?;
    loop {
        match log.maintain() {
            Ok(done) if done.worked => {}
            Err(CommitError::Failed(error)) => return Err(error),
            // What is left is done while the node runs.
            Ok(_) | Err(CommitError::Full | CommitError::NoSpace { .. }) => return Ok(()),
        }
    }
}

/// Writes a batch, however long there is no space, unless the node is to stop.
fn commit(log: &Log, writer: &mut Writer, batch: &Batch) -> Result<(), LogError> {
    persist(log, || writer.commit(&[batch]).map(drop))
}

fn persist(log: &Log, mut attempt: impl FnMut() -> Result<(), CommitError>) -> Result<(), LogError> {
    let mut waiting = Waiting::default();
    loop {
        let hindrance = match attempt() {
            Ok(()) => return Ok(()),
            Err(CommitError::Full) => log.maintain().err(),
            Err(error) => Some(error),
        };
        match hindrance {
            Some(CommitError::Failed(error)) => return Err(error),
            Some(CommitError::NoSpace { path, error }) if !waiting.pause(&error, &error) => {
                return Err(LogError::Io { path, action: "write", error });
            }
            Some(CommitError::NoSpace { .. } | CommitError::Full) | None => {}
        }
    }
}

/// Whether a group has other members than this node.
fn is_shared(group: &GroupState) -> bool {
    member_count(group) > 1
}

fn member_count(group: &GroupState) -> usize {
    Members::of_group(group).iter().count()
}
