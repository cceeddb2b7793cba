//! Which segments and WAL files there have to be. Nothing else tells that one is missing which has all that is known of some log, or what
//! was written last. It also says how far the WAL went a moment ago: zeros over its end look like what was never written.
//!
//! The log reaches its disk through the manifest, so no file comes or goes past it. A file is listed once its name is durable, and durably not
//! any more before it goes: no crash leaves one listed that is not there. Without a manifest that can be read nothing is missed.
//!
//! ```text
//! checksum u32 of all that follows, length u32 of the rest, segments and WAL files as sets in Roaring's 64-bit format,
//! and from the first write to the next start: sequence u64 of a WAL file, number u64 of a batch of it that is durable
//! ```

use std::io::{self, IoSlice};
use std::sync::Arc;

use parking_lot::Mutex;
use roaring::RoaringTreemap;

use super::segment;
use super::storage::{File, Storage, is_shortage};
use super::wal::{self, LastBatch};
use super::{LogError, Report, Severity};
use crate::model::narrow::narrow;

/// Releases that do not keep it up remove a file of such a name when they start. So none is found that is out of date.
pub const MANIFEST: &str = "segments/manifest.tmp";
/// Bytes that are read of it: those of millions of files.
const LENGTH_MAX: u64 = 64 << 20;

/// What is listed; a place in [`Numbers`].
#[derive(Clone, Copy, Debug)]
enum Kind {
    Segment,
    Wal,
}

type Numbers = [RoaringTreemap; 2];

impl Kind {
    fn of_directory(directory: &str) -> Option<Self> {
        match directory {
            segment::DIRECTORY => Some(Self::Segment),
            wal::DIRECTORY => Some(Self::Wal),
            _ => None,
        }
    }

    /// With the number of the file.
    fn of_path(path: &str) -> Option<(Self, u64)> {
        let (directory, name) = path.split_once('/')?;
        let kind = Self::of_directory(directory)?;
        match kind {
            Self::Segment => Some((kind, segment::number_of(name)?)),
            Self::Wal => Some((kind, wal::sequence_of(name)?)),
        }
    }
}

/// What the file says.
#[derive(Clone, Debug, Default, PartialEq)]
struct Listed {
    numbers: Numbers,
    ended: Option<LastBatch>,
}

/// Files that are listed and not there.
#[derive(Debug)]
pub(super) struct Absent {
    numbers: Numbers,
    /// What the WAL has to have as well.
    pub(super) ended: Option<LastBatch>,
    /// There is a manifest, and it cannot be told what it lists.
    is_unknown: bool,
}

impl Absent {
    pub(super) fn of(disk: &dyn Storage) -> Result<Self, LogError> {
        // One that cannot be opened is named by whoever reads it, unless that passes.
        let is_empty = |wal| match wal::is_empty(disk, wal) {
            Err(LogError::Io { error, .. }) if !is_shortage(&error) => Ok(false),
            known => known,
        };
        let (lists, there) = (load(disk)?, present(disk, is_empty)?);
        let is_unknown = lists.as_ref().is_none_or(|lists| lists.was_damaged);
        let Listed { numbers, ended } = lists.unwrap_or_default().listed;
        Ok(Self { numbers: [0, 1].map(|kind| &numbers[kind] - &there[kind]), ended, is_unknown })
    }

    /// Whether a segment is missing, and there is a later one: that says of its WAL file that it is flushed, so nobody would read it as one.
    pub(super) fn is_passed(&self, number: u64, latest: Option<&u64>) -> bool {
        self.numbers[Kind::Segment as usize].contains(number) && latest > Some(&number)
    }

    /// What is to be told, if WAL files up to `flushed` are not needed.
    pub(super) fn reports(&self, flushed: u64) -> impl Iterator<Item = Report> {
        let [segments, wal] = &self.numbers;
        let segments = segments.iter().map(|number| (segment::path(number), "missing"));
        let wal = wal.iter().filter(move |it| *it > flushed).map(|it| (wal::path(it), "missing or empty"));
        let text = |(path, how)| format!("{path}: the file is {how}, and whatever it had is lost");
        let losses = segments.chain(wal).map(text).map(|text| Report { severity: Severity::Loss, text });
        let unknown = self.is_unknown.then(|| {
            format!("{MANIFEST}: unreadable, as a power failure may leave it: that a file is gone may not be noticed this time")
        });
        losses.chain(unknown.map(|text| Report { severity: Severity::Notice, text }))
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Manifest {
    disk: Arc<dyn Storage>,
    lists: Mutex<Lists>,
}

#[derive(Debug, Default)]
struct Lists {
    /// None while the disk has none.
    file: Option<Arc<dyn File>>,
    /// The disk lists no others, whatever happens to it.
    listed: Listed,
    /// Their names are not durable yet.
    new: Numbers,
    /// When it was read.
    was_damaged: bool,
}

impl Lists {
    /// Durably, if the disk has a manifest.
    fn replace_with(&self, listed: &Listed) -> io::Result<()> {
        self.file.as_deref().map_or(Ok(()), |file| write(file, listed).and_then(|()| file.sync()))
    }
}

impl Manifest {
    /// Goes on with what the disk lists, also with what is absent: a start that fails has to find that again.
    pub(super) fn open(disk: Arc<dyn Storage>) -> Result<Self, LogError> {
        let lists = load(&*disk)?;
        if lists.is_none() {
            // It may be readable again when it is out of date.
            discard(&*disk).map_err(failed("remove"))?;
        }
        let manifest = Self { lists: Mutex::new(lists.unwrap_or_default()), disk };
        // What a process has left that died may not be what a power failure leaves.
        manifest.change(|_| true).map_err(failed("write"))?;
        Ok(manifest)
    }

    /// Lists the files that there are. Their names are durable, and so is what has come of those that were absent.
    pub(super) fn renew(&self) -> Result<(), LogError> {
        let there = Listed { numbers: present(&*self.disk, |wal| wal::is_empty(&*self.disk, wal))?, ended: None };
        let renewed = self.change(|listed| std::mem::replace(listed, there) != *listed);
        renewed.map_err(failed("write"))
    }

    /// Notes up to where the WAL is durable, unless there is no space for that.
    pub(super) fn note_end(&self, last: LastBatch) -> Result<(), LogError> {
        let mut lists = self.lists.lock();
        lists.listed.ended = Some(last);
        match lists.replace_with(&lists.listed) {
            Err(error) if !is_shortage(&error) => Err(failed("write")(error)),
            _ => Ok(()),
        }
    }

    /// The same while the log runs. That is worth no sync: what was noted before is true as well.
    pub(super) fn note_progress(&self, last: LastBatch) -> Result<(), LogError> {
        let Lists { file: Some(file), listed, .. } = &mut *self.lists.lock() else { return Ok(()) };
        if listed.ended >= Some(last) {
            return Ok(());
        }
        listed.ended = Some(last);
        write(&**file, listed).or_else(|error| if is_shortage(&error) { Ok(()) } else { Err(failed("write")(error)) })
    }

    /// These segments are about to go: one sync does for all.
    pub(super) fn strike_segments(&self, numbers: &[u64]) -> Result<(), LogError> {
        self.strike(Kind::Segment, numbers).map_err(failed("write"))
    }

    fn strike(&self, kind: Kind, numbers: &[u64]) -> io::Result<()> {
        self.lists.lock().new[kind as usize] -= RoaringTreemap::from_iter(numbers);
        self.change(|listed| numbers.iter().filter(|number| listed.numbers[kind as usize].remove(**number)).count() > 0)
    }

    fn strike_path(&self, path: &str) -> io::Result<()> {
        Kind::of_path(path).map_or(Ok(()), |(kind, number)| self.strike(kind, &[number]))
    }

    fn note_new(&self, path: &str) {
        if let Some((kind, number)) = Kind::of_path(path) {
            self.lists.lock().new[kind as usize].insert(number);
        }
    }

    /// Changes what is listed, durably; `change` says whether it has. On a full disk the manifest goes instead, or no file could.
    fn change(&self, change: impl FnOnce(&mut Listed) -> bool) -> io::Result<()> {
        let mut lists = self.lists.lock();
        let mut listed = lists.listed.clone();
        if !change(&mut listed) {
            return Ok(());
        }
        match lists.replace_with(&listed) {
            Err(error) if is_shortage(&error) => {
                discard(&*self.disk)?;
                lists.file = None;
            }
            written => written?,
        }
        lists.listed = listed;
        Ok(())
    }

    /// Lists the new files of a directory that is synced. That is worth no sync of its own, and no wait for space.
    fn add(&self, lists: &mut Lists, kind: Kind) -> io::Result<()> {
        lists.listed.numbers[kind as usize] |= std::mem::take(&mut lists.new[kind as usize]);
        let file = lists.file.take().map_or_else(|| self.disk.create(MANIFEST), Ok);
        let written = file.and_then(|file| write(&**lists.file.insert(file), &lists.listed));
        written.or_else(|error| if is_shortage(&error) { Ok(()) } else { Err(error) })
    }
}

impl Storage for Manifest {
    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create(path).inspect(|_| self.note_new(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.strike_path(from)?;
        self.disk.rename(from, to).inspect(|()| self.note_new(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.strike_path(path)?;
        self.disk.remove(path)
    }

    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        let Some(kind) = Kind::of_directory(directory) else { return self.disk.sync_directory(directory) };
        let mut lists = self.lists.lock();
        self.disk.sync_directory(directory)?;
        if lists.new[kind as usize].is_empty() { Ok(()) } else { self.add(&mut lists, kind) }
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }

    fn visit(&self, directory: &str, visit: &mut dyn FnMut(&str)) -> io::Result<()> {
        self.disk.visit(directory, visit)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.disk.directories(directory)
    }

    fn remove_directory(&self, directory: &str) {
        self.disk.remove_directory(directory);
    }

    fn create_sequential(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create_sequential(path).inspect(|_| self.note_new(path))
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(path)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
}

/// The files that there are, but for those of the WAL that are empty.
fn present(disk: &dyn Storage, is_empty: impl Fn(u64) -> Result<bool, LogError>) -> Result<Numbers, LogError> {
    let mut there = Numbers::default();
    for directory in [segment::DIRECTORY, wal::DIRECTORY] {
        let failed = |error| LogError::Io { path: directory.to_owned(), action: "list", error };
        let names = disk.list(directory).map_err(failed)?;
        for (kind, number) in names.iter().filter_map(|name| Kind::of_path(&format!("{directory}/{name}"))) {
            if !(matches!(kind, Kind::Wal) && is_empty(number)?) {
                there[kind as usize].insert(number);
            }
        }
    }
    Ok(there)
}

/// None if the disk refuses it.
fn load(disk: &dyn Storage) -> Result<Option<Lists>, LogError> {
    let loaded = disk.open(MANIFEST).and_then(|file| {
        let bytes = file.read_at(0, file.length()?.min(LENGTH_MAX) as usize)?;
        let listed = read(&bytes);
        // One that is empty has never been written.
        let was_damaged = listed.is_none() && !bytes.is_empty();
        Ok(Lists { file: Some(file), listed: listed.unwrap_or_default(), new: Numbers::default(), was_damaged })
    });
    match loaded {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(Lists::default())),
        Err(error) if is_shortage(&error) => Err(failed("read")(error)),
        loaded => Ok(loaded.ok()),
    }
}

fn discard(disk: &dyn Storage) -> io::Result<()> {
    segment::unless_gone(disk.remove(MANIFEST)).and_then(|()| disk.sync_directory(segment::DIRECTORY))
}

/// None if it is torn, as a power failure may leave it.
fn read(bytes: &[u8]) -> Option<Listed> {
    let (checksum, checked) = bytes.split_first_chunk()?;
    let (length, rest) = checked.split_first_chunk()?;
    let mut sets = rest.get(..u32::from_le_bytes(*length) as usize)?;
    if crc32c::crc32c(&checked[..length.len() + sets.len()]) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let numbers =
        [RoaringTreemap::deserialize_from(&mut sets).ok()?, RoaringTreemap::deserialize_from(&mut sets).ok()?];
    let ended = match *sets.as_chunks().0 {
        [sequence, number, ..] => {
            Some(LastBatch { sequence: u64::from_le_bytes(sequence), number: u64::from_le_bytes(number) })
        }
        _ => None,
    };
    Some(Listed { numbers, ended })
}

fn write(file: &dyn File, listed: &Listed) -> io::Result<()> {
    let mut rest = Vec::new();
    listed.numbers.iter().try_for_each(|set| set.serialize_into(&mut rest))?;
    rest.extend(listed.ended.iter().flat_map(|last| [last.sequence, last.number]).flat_map(u64::to_le_bytes));
    let length: u32 = narrow(rest.len(), "a file takes some bytes of the manifest");
    let checked = [&length.to_le_bytes()[..], &rest].concat();
    file.write_at(&[IoSlice::new(&crc32c::crc32c(&checked).to_le_bytes()), IoSlice::new(&checked)], 0)
}

fn failed(action: &'static str) -> impl Fn(io::Error) -> LogError {
    move |error| LogError::Io { path: MANIFEST.to_owned(), action, error }
}
