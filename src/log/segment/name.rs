//! Where the files of a segment are.

use super::{DIRECTORY, Part};
use crate::log::entry::LogId;

/// Each stream that has files of its own has a directory in this one.
pub const STREAMS: &str = "streams";

/// What a segment is found by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Name {
    /// One that all logs share, by its number.
    Shared(u64),
    OfStream(LogId, StreamFile),
}

/// All that the name of a stream's file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct StreamFile {
    /// Its entries; what else is in it is dead.
    pub(in crate::log) first: u64,
    pub(in crate::log) last: u64,
    /// The last entry of the file before it; 0 for the first.
    pub(in crate::log) after: u64,
    /// The earliest deadline of its entries.
    pub(in crate::log) since: u64,
    /// Of their records, roughly.
    pub(in crate::log) bytes: u64,
    /// Of the segment that it is.
    pub(in crate::log) number: u64,
}

impl Name {
    pub(in crate::log) fn number(self) -> u64 {
        match self {
            Self::Shared(number) | Self::OfStream(_, StreamFile { number, .. }) => number,
        }
    }
}

impl From<u64> for Name {
    fn from(number: u64) -> Self {
        Self::Shared(number)
    }
}

impl StreamFile {
    /// By the name of either part; none for a name that was not given here.
    pub(in crate::log) fn of(name: &str) -> Option<Self> {
        let mut numbers = name.strip_suffix(".seg").or_else(|| name.strip_suffix(".wal"))?.split('-');
        let mut next = || numbers.next()?.parse().ok();
        let file =
            Self { first: next()?, last: next()?, after: next()?, since: next()?, bytes: next()?, number: next()? };
        (numbers.next().is_none() && file.after < file.first && (file.first..u64::MAX).contains(&file.last))
            .then_some(file)
    }
}

pub(in crate::log) fn stream_directory(log: LogId) -> String {
    format!("{STREAMS}/{}", log.0)
}

/// The path of a segment's own file.
pub(in crate::log) fn path(name: impl Into<Name>) -> String {
    part_path(name, Part::Own)
}

/// The path of the WAL file that became part of a segment.
pub(in crate::log) fn wal_path(name: impl Into<Name>) -> String {
    part_path(name, Part::Wal)
}

/// The path of one of a segment's files.
pub(in crate::log) fn part_path(name: impl Into<Name>, part: Part) -> String {
    let ending = match part {
        Part::Own => "seg",
        Part::Wal => "wal",
    };
    match name.into() {
        Name::Shared(number) => format!("{DIRECTORY}/{number:020}.{ending}"),
        Name::OfStream(log, StreamFile { first, last, after, since, bytes, number }) => {
            format!("{}/{first}-{last}-{after}-{since}-{bytes}-{number}.{ending}", stream_directory(log))
        }
    }
}

pub(super) fn temporary_path(number: u64) -> String {
    format!("{DIRECTORY}/{number:020}.tmp")
}

/// The number in a segment's name.
pub(in crate::log) fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    (digits.len() == 20).then(|| digits.parse().ok()).flatten()
}

/// The number in the name of a WAL file that became part of a segment.
pub(in crate::log) fn wal_number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 20).then(|| digits.parse().ok()).flatten()
}
