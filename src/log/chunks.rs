//! Recovery's last part: what is missing, and what the owners of logs are told of their entries.

use std::collections::{BTreeMap, BTreeSet};

use super::adopt::Summaries;
use super::entry::{Head, LogId};
use super::flush::lost_report;
use super::index::Extent;
use super::repair::has_loss;
use super::segment::{self, CHUNK_BYTES, CHUNK_ENTRIES, ChunkPlace, ChunkSummary, Damage};
use super::state::Shared;
use super::stream::Files;
use super::{Chunk, LogError, RecoveredLog, Report, Severity};

/// Takes entries out of the index that should be in segments and are not. Returns the logs that lost some.
pub(super) fn lose_missing(shared: &Shared, reports: &mut Vec<Report>) -> Result<BTreeSet<LogId>, LogError> {
    let mut state = shared.state.lock();
    let index = &mut state.index;
    let mut lost: BTreeMap<LogId, Vec<u64>> = BTreeMap::new();
    for (log, known) in &index.logs {
        let places = known.runs.iter().flat_map(|run| run.places.iter().map(|place| (run.segment, *place)));
        let expected = known.live.range_cardinality(..=known.through);
        let mut found = 0;
        let mut crowded = Vec::new();
        for (segment, place) in places.clone() {
            let alive = known.live.range_cardinality(place.first..=place.last);
            found += alive;
            if alive > u64::from(place.count) {
                crowded.push((segment, place));
            }
        }
        if found == expected && crowded.is_empty() {
            continue;
        }
        let mut missing = known.live.clone();
        if let Some(above) = known.through.checked_add(1) {
            missing.remove_range(above..);
        }
        for (_, place) in places.filter(|place| !crowded.contains(place)) {
            missing.remove_range(place.first..=place.last);
        }
        for (segment, place) in crowded {
            let (headers, _) = segment::headers(&*shared.disk, segment, *log, &place)?;
            headers.iter().for_each(|head| {
                missing.remove(head.index);
            });
        }
        reports.push(lost_report(*log, &missing, known.listed));
        lost.insert(*log, missing.into_iter().collect());
    }
    for (log, indexes) in &lost {
        indexes.iter().for_each(|entry| index.lose(*log, *entry));
    }
    Ok(lost.into_keys().collect())
}

/// What the owners of logs are told, in their order.
pub(super) fn recovered(
    shared: &Shared,
    ids: &[LogId],
    mut summaries: Summaries,
    reports: &mut Vec<Report>,
) -> Result<Vec<RecoveredLog>, LogError> {
    let mut logs = Vec::with_capacity(ids.len());
    for log in ids.iter().copied() {
        let (next_index, delivered, extents) = {
            let state = shared.state.lock();
            let Some(known) = state.index.logs.get(&log) else { continue };
            (known.next_index, known.delivered, state.index.extents(log, 0, u64::MAX))
        };
        let mut chunks = shared.state.lock().index.files(log).map(Files::chunks).unwrap_or_default();
        let summary_of = summaries.take(log);
        for extent in extents {
            describe(shared, log, &extent, summary_of(&extent).as_ref(), &mut chunks, reports)?;
        }
        let group = shared.state.lock().index.group(log).map(|group| Box::new(group.known.clone()));
        logs.push(RecoveredLog { log, next_index, delivered, chunks, group });
    }
    Ok(logs)
}

/// Adds what there is to say of a chunk.
fn describe(
    shared: &Shared,
    log: LogId,
    extent: &Extent,
    summary: Option<&ChunkSummary>,
    chunks: &mut Vec<Chunk>,
    reports: &mut Vec<Report>,
) -> Result<(), LogError> {
    let ChunkPlace { first, last, count, .. } = extent.place;
    let Some(alive) = shared.state.lock().index.live_in(log, first, last) else { return Ok(()) };
    let members: Vec<u64> = alive.iter().collect();
    if members.is_empty() {
        return Ok(());
    }
    // Entries of about the same length, for want of knowing better.
    let length_of = |members: usize| extent.place.read_length() * members as u64 / u64::from(count.max(1));
    if let Some(summary) = summary.filter(|summary| !summary.mixed && members.len() == usize::from(count)) {
        let (cost, deadline, class) = (summary.cost, summary.deadline, summary.class);
        // Those of the place may be lost, where its segment was cut off.
        let (first, last, length) = (members[0], members[members.len() - 1], length_of(members.len()));
        chunks.push(Chunk { first, last, members: sparse(members), cost, length, deadline, class });
        return Ok(());
    }
    let mut told = Vec::new();
    let (mut headers, damage) =
        segment::headers(&*shared.disk, extent.segment, log, &extent.place).or_else(|error| {
            told.push(shared.note_unreadable(extent.segment, error)?);
            Ok::<_, LogError>((Vec::new(), Some(Damage { offset: 0, lost: usize::from(count) })))
        })?;
    headers.retain(|head| alive.contains(head.index));
    if let Some(damage) = damage {
        told.extend(shared.note_damage(log, extent, damage));
        let mut lost = members;
        lost.retain(|index| headers.binary_search_by_key(index, |head| head.index).is_err());
        headers.extend(shared.replace(log, &lost, &mut told)?.iter().map(|entry| entry.head));
        headers.sort_by_key(|head| head.index);
        if shared.awaits_replicas() {
            // Whoever comes to lead asks for them.
            told.iter_mut().for_each(|report| report.severity = Severity::Notice);
        } else if has_loss(&told) {
            // What other nodes may give later is not given up.
            shared.check(&told)?;
            let mut state = shared.state.lock();
            lost.into_iter().for_each(|index| state.index.lose(log, index));
        }
        reports.append(&mut told);
    }
    let mut classes: BTreeMap<u8, Vec<Head>> = BTreeMap::new();
    headers.into_iter().for_each(|head| classes.entry(head.class).or_default().push(head));
    for (class, heads) in classes {
        chunks.push(chunk(class, &heads, length_of(heads.len())));
    }
    Ok(())
}

/// Entries of one class as a chunk.
fn chunk(class: u8, heads: &[Head], length: u64) -> Chunk {
    let cost = heads.iter().map(|head| u64::from(head.cost)).sum();
    let deadline = heads.iter().map(|head| head.deadline).min().unwrap_or(u64::MAX);
    let members: Vec<u64> = heads.iter().map(|head| head.index).collect();
    let (first, last) = (members[0], members[members.len() - 1]);
    Chunk { first, last, members: sparse(members), cost, length, deadline, class }
}

/// Entries that are in no segment, with the lengths of their records, as chunks such as segments have.
pub(super) fn chunks_of(entries: impl Iterator<Item = (Head, usize)>) -> Vec<Chunk> {
    let mut classes: BTreeMap<u8, Vec<(Head, usize)>> = BTreeMap::new();
    for (head, length) in entries {
        classes.entry(head.class).or_default().push((head, length));
    }
    let mut chunks = Vec::new();
    for (class, mut rest) in classes.iter().map(|(class, entries)| (*class, &entries[..])) {
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(_, length): &&(Head, usize)| {
                bytes += length;
                bytes <= CHUNK_BYTES
            };
            let count = rest.iter().take(CHUNK_ENTRIES).take_while(fits).count().max(1);
            let (some, behind) = rest.split_at(count);
            let heads: Vec<Head> = some.iter().map(|(head, _)| *head).collect();
            chunks.push(chunk(class, &heads, some.iter().map(|(_, length)| *length as u64).sum()));
            rest = behind;
        }
    }
    chunks
}

/// The indexes, when some between the first and the last are not among them.
fn sparse(members: Vec<u64>) -> Option<Vec<u64>> {
    let (first, last) = (*members.first()?, *members.last()?);
    (last - first + 1 != members.len() as u64).then_some(members)
}
