//! The files that streams have, by their names.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringTreemap;

use crate::log::segment::{self, Name, Part, STREAMS, StreamFile, stream_directory};
use crate::log::{LogError, LogId, Storage};

/// What is found on a disk.
#[derive(Debug, Default)]
pub(in crate::log) struct Listing {
    /// Ascending; none for a directory that is empty.
    pub(in crate::log) streams: BTreeMap<LogId, Vec<StreamFile>>,
    /// Of segments that were being renamed, the file that was not yet: its path as it is to be, and as it is.
    pub(in crate::log) behind: Vec<(String, String)>,
}

pub(in crate::log) fn list(disk: &dyn Storage) -> Result<Listing, LogError> {
    let failed = |path: &str, error| LogError::Io { path: path.to_owned(), action: "list", error };
    let shared = disk.list(segment::DIRECTORY).map_err(|error| failed(segment::DIRECTORY, error))?;
    let own = shared.iter().filter_map(|name| Some((segment::number_of(name)?, Part::Own)));
    let shared: BTreeSet<(u64, Part)> =
        own.chain(shared.iter().filter_map(|name| Some((segment::wal_number_of(name)?, Part::Wal)))).collect();
    let mut listing = Listing::default();
    let directories = disk.directories(STREAMS).map_err(|error| failed(STREAMS, error))?;
    for log in directories.iter().filter_map(|name| name.parse().ok().map(LogId)) {
        let directory = stream_directory(log);
        let files = files_in(disk, &directory).map_err(|error| failed(&directory, error))?;
        for file in &files {
            for part in [Part::Own, Part::Wal].into_iter().filter(|part| shared.contains(&(file.number, *part))) {
                let paths = [Name::OfStream(log, *file), file.number.into()].map(|name| segment::part_path(name, part));
                listing.behind.push(paths.into());
            }
        }
        listing.streams.insert(log, files);
    }
    Ok(listing)
}

/// Ascending; also those of which only the second part is there.
fn files_in(disk: &dyn Storage, directory: &str) -> std::io::Result<Vec<StreamFile>> {
    // There may be a hundred thousand: the second parts are not kept a second time.
    let (mut files, mut seconds) = (Vec::new(), RoaringTreemap::new());
    disk.visit(directory, &mut |name| match StreamFile::of(name) {
        Some(file) if name.ends_with(".wal") => _ = seconds.insert(file.number),
        file => files.extend(file),
    })?;
    files.iter().for_each(|file| _ = seconds.remove(file.number));
    if !seconds.is_empty() {
        disk.visit(directory, &mut |name| files.extend(StreamFile::of(name).filter(|it| seconds.contains(it.number))))?;
    }
    files.sort_unstable_by_key(|file| (file.last, file.number));
    Ok(files)
}

impl Listing {
    /// Finishes what was being renamed, and makes all names durable: what is done next relies on them.
    pub(in crate::log) fn finish(&self, disk: &dyn Storage) -> Result<(), LogError> {
        for (to, from) in &self.behind {
            disk.rename(from, to).map_err(|error| LogError::Io { path: from.clone(), action: "rename", error })?;
        }
        let shared = self.behind.first().map(|_| segment::DIRECTORY.to_owned());
        for path in self.streams.keys().map(|log| stream_directory(*log)).chain(shared) {
            disk.sync_directory(&path).map_err(|error| LogError::Io { path, action: "sync", error })?;
        }
        Ok(())
    }

    /// Above the numbers of all files.
    pub(in crate::log) fn next_segment(&self) -> u64 {
        self.streams.values().flatten().map(|file| file.number.saturating_add(1)).max().unwrap_or(1)
    }
}
