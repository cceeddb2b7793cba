//! The real data directory: files of this machine behind the log's disk seam.

mod stamp;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, FileType, OpenOptions, TryLockError};
use std::io::{self, IoSlice, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, FallocateFlags};

use self::stamp::Stamp;
use crate::log::storage;

/// Pieces that the system takes with one write.
const PIECES_MAX: usize = 1024;
const LOCK: &str = "lock";
/// What every data directory has one of at least.
const OWN_DIRECTORIES: [&str; 3] = ["wal", "segments", "definitions"];
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("cannot {action} {path}: {error}")]
    Io { path: PathBuf, action: &'static str, error: io::Error },
    #[error("another broker{owner} uses the data directory {path}")]
    InUse { path: PathBuf, owner: String },
    #[error("it is no data directory: it has none of {}", OWN_DIRECTORIES.join(", "))]
    NoData,
    #[error(
        "{path} has several files stamp-*: one data directory was copied into another, and to read them as one would lose \
         messages. Move all of it away: a node of a cluster gets everything from the others, and a broker that is alone \
         needs the copy in the empty directory. If there is no such copy any more, \
         remove those files: the broker then starts with what it can make of the rest"
    )]
    Mixed { path: PathBuf },
}

/// A data directory that no other broker uses as long as this is there, nor as long as a file opened through it.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    purpose: Purpose,
    lock: Arc<Lock>,
    stamp: Mutex<Stamp>,
    /// Directories that were synced, kept open: a sync is not to fail because too many files are open.
    directories: Mutex<BTreeMap<String, Arc<File>>>,
}

/// What a data directory is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Use,
    /// Nothing is made and nothing is opened for writing: it may lie on a file system that takes no changes.
    Look,
}

impl Disk {
    /// Makes the directory when there is none, readable by its owner alone, and takes it for this process.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        let failed = |action| move |error| DiskError::Io { path: path.to_owned(), action, error };
        make_directory(path).map_err(failed("make the data directory"))?;
        let directory = lock_directory(path, File::try_lock)?;
        let lock_path = path.join(LOCK);
        let failed_lock = |error| DiskError::Io { path: lock_path.clone(), action: "lock", error };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let mut lock = options.open(&lock_path).map_err(failed_lock)?;
        held(lock.try_lock(), path)?;
        // The process number only helps operators and their tool: a full disk is not a reason to stop here.
        // It is never empty on the way: a process that begins anew has the same number, and `warren ctl` looks at it then.
        let owner = format!("{}\n", std::process::id());
        let _ = lock
            .rewind()
            .and_then(|()| lock.write_all(owner.as_bytes()))
            .and_then(|()| lock.set_len(owner.len() as u64));
        Self::locked(path, Purpose::Use, directory, lock)
    }

    /// Opens what is there, to read it alone, while no broker uses it. Nothing is changed.
    ///
    /// # Errors
    /// There is no such directory, nothing in it is a broker's, or a broker uses it.
    pub fn open_to_look(path: &Path) -> Result<Self, DiskError> {
        let failed = |action| move |error| DiskError::Io { path: path.to_owned(), action, error };
        fs::read_dir(path).map_err(failed("read"))?;
        if !OWN_DIRECTORIES.iter().any(|name| path.join(name).is_dir()) {
            return Err(DiskError::NoData);
        }
        let directory = lock_directory(path, File::try_lock_shared)?;
        // A copy may have been made without the file.
        let lock = File::open(path.join(LOCK)).or_else(|_| File::open(path)).map_err(failed("lock"))?;
        held(lock.try_lock_shared(), path)?;
        Self::locked(path, Purpose::Look, directory, lock)
    }

    fn locked(path: &Path, purpose: Purpose, directory: File, file: File) -> Result<Self, DiskError> {
        let lock = Arc::new(Lock { path: path.to_owned(), directory, _file: file, wal: Mutex::default() });
        let stamp = Mutex::new(Stamp::find(path)?);
        Ok(Self { path: path.to_owned(), purpose, lock, stamp, directories: Mutex::default() })
    }

    /// The files are about to be removed on purpose, and not through this.
    pub fn disown(&self) {
        self.lock.wal.lock().clear();
    }

    fn entries(
        &self,
        directory: &str,
        is_wanted: fn(&FileType) -> bool,
        visit: &mut dyn FnMut(&str),
    ) -> io::Result<()> {
        let entries = match fs::read_dir(self.path.join(directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            // A name that is no text is no name that was given here.
            if is_wanted(&entry.file_type()?)
                && let Some(name) = entry.file_name().to_str()
            {
                visit(name);
            }
        }
        Ok(())
    }

    /// A directory, open. It stays so; of those in other directories, which may be many, the last one does.
    fn directory(&self, directory: &str) -> io::Result<Arc<File>> {
        let mut directories = self.directories.lock();
        if let Some(open) = directories.get(directory) {
            return Ok(Arc::clone(open));
        }
        directories.retain(|other, _| !(other.contains('/') && directory.contains('/')));
        let open = Arc::new(File::open(self.path.join(directory))?);
        directories.insert(directory.to_owned(), Arc::clone(&open));
        Ok(open)
    }

    fn handle(&self, path: &str, file: File) -> Arc<dyn storage::File> {
        if let Some(Ok(found)) = is_of_wal(path).then(|| file.metadata()) {
            self.lock.wal.lock().insert(path.to_owned(), found.ino());
        }
        Arc::new(DiskFile { file, lock: Arc::clone(&self.lock) })
    }
}

fn is_of_wal(path: &str) -> bool {
    path.starts_with("wal/")
}

/// Bytes that are free where a directory is.
///
/// # Errors
///
/// When the system does not tell.
pub fn free_space(directory: &Path) -> rustix::io::Result<u64> {
    rustix::fs::statvfs(directory).map(|system| system.f_bavail.saturating_mul(system.f_frsize))
}

impl storage::Storage for Disk {
    fn free_bytes(&self) -> Option<u64> {
        free_space(&self.path).ok()
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.visit(directory, &mut |name| names.push(name.to_owned()))?;
        names.sort_unstable();
        Ok(names)
    }

    fn visit(&self, directory: &str, visit: &mut dyn FnMut(&str)) -> io::Result<()> {
        self.entries(directory, FileType::is_file, visit)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.entries(directory, FileType::is_dir, &mut |name| names.push(name.to_owned()))?;
        Ok(names)
    }

    fn remove_directory(&self, directory: &str) {
        self.directories.lock().remove(directory);
        let _ = fs::remove_dir(self.path.join(directory));
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn storage::File>> {
        let path = self.path.join(name);
        path.parent().map_or(Ok(()), make_directory)?;
        // Another file of that name may still be open somewhere: it is replaced, not emptied.
        if let Err(error) = self.remove(name)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(FILE_MODE).open(path)?;
        Ok(self.handle(name, file))
    }

    fn create_sequential(&self, path: &str) -> io::Result<Arc<dyn storage::File>> {
        // Made by the usual way, so that what it does to a file of that name is done once.
        let buffered = self.create(path)?;
        let direct = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).unwrap_or(0);
        match OpenOptions::new().write(true).custom_flags(direct).open(self.path.join(path)) {
            Ok(file) => Ok(Arc::new(DirectFile { file, buffered, staging: Mutex::new(Staging::new()) })),
            // Not every file system can.
            Err(_) => Ok(buffered),
        }
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn storage::File>> {
        let file = OpenOptions::new().read(true).write(self.purpose == Purpose::Use).open(self.path.join(path))?;
        Ok(self.handle(path, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if let Some((directory, _)) = to.rsplit_once('/') {
            make_directory(&self.path.join(directory))?;
            // A want of descriptors is to show now: the sync that follows must not fail.
            self.directory(directory)?;
        }
        fs::rename(self.path.join(from), self.path.join(to))?;
        let mut wal = self.lock.wal.lock();
        if let Some(inode) = wal.remove(from).filter(|_| is_of_wal(to)) {
            wal.insert(to.to_owned(), inode);
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.lock.wal.lock().remove(path);
        fs::remove_file(self.path.join(path))
    }

    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        let open = self.directory(directory)?;
        if self.purpose == Purpose::Use && OWN_DIRECTORIES.contains(&directory) {
            // Nothing that is confirmed depends on it, and a full disk may refuse.
            let _ = self.stamp.lock().renew(&self.path);
        }
        open.sync_all()
    }
}

/// What keeps others out of a data directory.
#[derive(Debug)]
struct Lock {
    path: PathBuf,
    /// Locked itself, since people remove a file that they take for a stale lock.
    directory: File,
    /// What earlier releases heed, and network file systems can lock.
    _file: File,
    /// The inodes of the WAL's files by their paths, until the broker itself takes them away. People take them for logs that can go.
    wal: Mutex<BTreeMap<String, u64>>,
}

impl Lock {
    /// Fails if the next start would not find a file, because somebody has removed it, or another directory has the place of this one.
    fn check_place(&self, file: &File) -> io::Result<()> {
        let own = self.directory.metadata()?;
        let is_replaced = match fs::metadata(&self.path) {
            Ok(there) => (there.dev(), there.ino()) != (own.dev(), own.ino()),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if is_replaced {
            return Err(io::Error::other("the data directory was removed, moved or replaced while the broker ran"));
        }
        if file.metadata().is_ok_and(|file| file.nlink() == 0 && self.wal.lock().values().any(|it| *it == file.ino())) {
            return Err(io::Error::other("somebody has removed the file while the broker ran"));
        }
        Ok(())
    }
}

fn lock_directory(path: &Path, lock: fn(&File) -> Result<(), TryLockError>) -> Result<File, DiskError> {
    let directory = File::open(path).map_err(|error| DiskError::Io { path: path.to_owned(), action: "lock", error })?;
    match lock(&directory) {
        // Not every file system can.
        Err(TryLockError::Error(_)) => Ok(directory),
        locked => held(locked, path).map(|()| directory),
    }
}

/// Whether the lock of a data directory was had, or else who has it.
fn held(locked: Result<(), TryLockError>, path: &Path) -> Result<(), DiskError> {
    match locked {
        Ok(()) => Ok(()),
        Err(TryLockError::Error(error)) => Err(DiskError::Io { path: path.join(LOCK), action: "lock", error }),
        Err(TryLockError::WouldBlock) => {
            let mut owner = String::new();
            // Only to help: the owner may not have written it yet, and who only looks does not.
            let _ = File::open(path.join(LOCK)).and_then(|lock| lock.take(20).read_to_string(&mut owner));
            let is_there = |owner: &&str| !owner.is_empty() && Path::new("/proc").join(owner).exists();
            let owner = Some(owner.trim()).filter(is_there);
            let owner = owner.map_or_else(String::new, |owner| format!(" (process {owner})"));
            Err(DiskError::InUse { path: path.to_owned(), owner })
        }
    }
}

/// A file; keeps the directory locked.
#[derive(Debug)]
struct DiskFile {
    file: File,
    lock: Arc<Lock>,
}

impl storage::File for DiskFile {
    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| rustix::io::pread(&self.file, spare_capacity(buffer), offset))?)
    }

    fn write_at(&self, pieces: &[IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        let mut pieces = pieces.to_vec();
        let mut left = &mut pieces[..];
        // Skips empty pieces at the front.
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            let count = left.len().min(PIECES_MAX);
            match rustix::io::pwritev(&self.file, &left[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut left, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data().and_then(|()| self.lock.check_place(&self.file))
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<bool> {
        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, length) {
                Ok(()) => return Ok(true),
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn release_cache(&self) {
        // Only advice: nothing depends on it.
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }
}

/// A file that is written past the system's cache: memory for bytes that nobody reads soon is better used otherwise, and
/// on many machines fresh memory is slower than the disk.
#[derive(Debug)]
struct DirectFile {
    file: File,
    /// The same file for everything else.
    buffered: Arc<dyn storage::File>,
    staging: Mutex<Staging>,
}

/// What is not written yet. Such writes begin and end on blocks, in memory as well as in the file.
#[derive(Debug)]
struct Staging {
    memory: Vec<u8>,
    /// Where in `memory` the first block is.
    start: usize,
    filled: usize,
    /// Where in the file it goes.
    offset: u64,
}

const BLOCK: usize = 4096;
const STAGED: usize = 1 << 20;

impl Staging {
    fn new() -> Self {
        let memory = vec![0; STAGED + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK).min(BLOCK);
        Self { memory, start, filled: 0, offset: 0 }
    }

    fn take(&mut self, mut bytes: &[u8], file: &File) -> io::Result<()> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(STAGED - self.filled));
            let at = self.start + self.filled;
            self.memory[at..at + now.len()].copy_from_slice(now);
            self.filled += now.len();
            bytes = later;
            if self.filled == STAGED {
                file.write_all_at(&self.memory[self.start..self.start + STAGED], self.offset)?;
                self.offset += STAGED as u64;
                self.filled = 0;
            }
        }
        Ok(())
    }

    /// Writes what is left, and cuts off what fills up the last block.
    fn finish(&mut self, file: &File) -> io::Result<()> {
        let end = self.filled.next_multiple_of(BLOCK);
        self.memory[self.start + self.filled..self.start + end].fill(0);
        file.write_all_at(&self.memory[self.start..self.start + end], self.offset)?;
        file.set_len(self.offset + self.filled as u64)
    }
}

impl storage::File for DirectFile {
    fn read_into(&self, buffer: &mut Vec<u8>, offset: u64) -> io::Result<usize> {
        self.buffered.read_into(buffer, offset)
    }

    fn write_at(&self, pieces: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut staging = self.staging.lock();
        if offset != staging.offset + staging.filled as u64 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a sequential file is written from start to end"));
        }
        pieces.iter().try_for_each(|piece| staging.take(piece, &self.file))
    }

    fn sync(&self) -> io::Result<()> {
        self.staging.lock().finish(&self.file)?;
        self.file.sync_data()
    }

    fn length(&self) -> io::Result<u64> {
        let staging = self.staging.lock();
        Ok(staging.offset + staging.filled as u64)
    }

    fn set_length(&self, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Makes a directory and those above it, durably, when there is none.
fn make_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let mut missing: Vec<&Path> = path.ancestors().take_while(|path| !path.as_os_str().is_empty()).collect();
    missing.retain(|path| !path.exists());
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
    for made in &missing {
        let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
        // Above the data directory there may be one that is not ours to read.
        if let Err(error) = File::open(parent).and_then(|parent| parent.sync_all())
            && error.kind() != io::ErrorKind::PermissionDenied
        {
            // The next attempt would take them for durable.
            missing.iter().for_each(|made| _ = fs::remove_dir(made));
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use std::os::unix::fs::PermissionsExt;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::log::storage::Storage;

    /// A directory of a test's own, which goes with it.
    struct Directory(PathBuf);

    impl Directory {
        fn new() -> Self {
            static NEXT: AtomicU32 = AtomicU32::new(0);
            let name = format!("warren-disk-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
            Self(std::env::temp_dir().join(name))
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn contents(file: &dyn storage::File) -> Vec<u8> {
        file.read_at(0, file.length().unwrap() as usize + 10).unwrap()
    }

    #[test]
    fn only_the_owner_can_read_what_is_made() {
        let directory = Directory::new();
        let nested = directory.0.join("a/b");
        let disk = Disk::open(&nested).unwrap();
        disk.create("wal/1").unwrap();
        assert_eq!([mode(&directory.0), mode(&nested), mode(&nested.join("wal"))], [0o700; 3]);
        assert_eq!([mode(&nested.join("wal/1")), mode(&nested.join("lock"))], [0o600; 2]);
    }

    #[test]
    fn a_directory_has_one_user() {
        let directory = Directory::new();
        let disk = Disk::open(&directory.0).unwrap();
        let error = Disk::open(&directory.0).unwrap_err();
        let expected = format!(
            "another broker (process {}) uses the data directory {}",
            std::process::id(),
            directory.0.display()
        );
        assert_eq!(error.to_string(), expected);
        // As long as something can still write there.
        let file = disk.create("file").unwrap();
        drop(disk);
        assert!(matches!(Disk::open(&directory.0), Err(DiskError::InUse { .. })));
        drop(file);
        Disk::open(&directory.0).unwrap();
    }

    #[test]
    fn looking_changes_nothing() {
        let directory = Directory::new();
        let path = &directory.0;
        assert!(matches!(Disk::open_to_look(path), Err(DiskError::Io { .. })));
        fs::create_dir(path).unwrap();
        let error = Disk::open_to_look(path).unwrap_err().to_string();
        assert_eq!(error, "it is no data directory: it has none of wal, segments, definitions");
        assert_eq!(fs::read_dir(path).unwrap().count(), 0);
        let disk = Disk::open(path).unwrap();
        disk.create("wal/1").unwrap().write_at(&[IoSlice::new(b"x")], 0).unwrap();
        assert!(matches!(Disk::open_to_look(path), Err(DiskError::InUse { .. })));
        drop(disk);
        fs::write(path.join(LOCK), "7\n").unwrap();
        let looking = Disk::open_to_look(path).unwrap();
        assert_eq!(contents(&*looking.open("wal/1").unwrap()), b"x");
        assert!(looking.open("wal/1").unwrap().write_at(&[IoSlice::new(b"y")], 0).is_err());
        assert!(matches!(Disk::open(path), Err(DiskError::InUse { .. })));
        drop(looking);
        assert_eq!(fs::read(path.join(LOCK)).unwrap(), b"7\n");
        fs::remove_file(path.join(LOCK)).unwrap();
        Disk::open_to_look(path).unwrap();
        assert!(!path.join(LOCK).exists());
    }

    #[test]
    fn a_place_that_cannot_be_a_directory_is_named() {
        let directory = Directory::new();
        Disk::open(&directory.0).unwrap();
        let file = directory.0.join("file");
        fs::write(&file, b"").unwrap();
        let error = Disk::open(&file).unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot make the data directory {}: ", file.display())), "{error}");
    }

    #[test]
    fn more_pieces_than_the_system_takes_at_once_are_written() {
        let directory = Directory::new();
        let disk = Disk::open(&directory.0).unwrap();
        let file = disk.create("file").unwrap();
        let numbers: Vec<[u8; 4]> = (0..5_000_u32).map(u32::to_be_bytes).collect();
        let mut pieces: Vec<IoSlice<'_>> = numbers.iter().map(|number| IoSlice::new(number)).collect();
        pieces.insert(0, IoSlice::new(&[]));
        pieces.insert(2_000, IoSlice::new(&[]));
        file.write_at(&pieces, 3).unwrap();
        file.write_at(&[IoSlice::new(&[]), IoSlice::new(&[])], 3).unwrap();
        file.write_at(&[], 3).unwrap();
        file.sync().unwrap();
        assert_eq!(contents(&*file), [&[0; 3][..], &numbers.concat()].concat());
        file.set_length(5).unwrap();
        assert_eq!(contents(&*file), [0, 0, 0, 0, 0]);
        assert_eq!(file.read_at(5, 1).unwrap(), b"");
    }

    #[test]
    fn names_are_listed_changed_and_removed() {
        let directory = Directory::new();
        let disk = Disk::open(&directory.0).unwrap();
        assert!(disk.list("wal").unwrap().is_empty());
        let first = disk.create("wal/b").unwrap();
        first.write_at(&[IoSlice::new(b"first")], 0).unwrap();
        disk.create("wal/a").unwrap();
        disk.create("wal/below/c").unwrap();
        assert_eq!(disk.list("wal").unwrap(), ["a", "b"]);
        disk.rename("wal/b", "damaged/b").unwrap();
        disk.sync_directory("wal").unwrap();
        disk.sync_directory("damaged").unwrap();
        assert_eq!(disk.list("damaged").unwrap(), ["b"]);
        assert_eq!(contents(&*disk.open("damaged/b").unwrap()), b"first");
        // What has the name is replaced, and who had it open keeps it.
        disk.create("damaged/b").unwrap();
        assert_eq!(contents(&*first), b"first");
        assert_eq!(contents(&*disk.open("damaged/b").unwrap()), b"");
        disk.remove("wal/a").unwrap();
        assert!(disk.list("wal").unwrap().is_empty());
        assert_eq!(disk.remove("wal/a").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(disk.open("wal/a").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_file_of_the_wal_is_not_synced_that_somebody_else_has_removed() {
        let directory = Directory::new();
        let disk = Disk::open(&directory.0).unwrap();
        let [own, other] = ["wal/a", "wal/b"].map(|path| disk.create(path).unwrap());
        disk.remove("wal/a").unwrap();
        own.sync().unwrap();
        disk.rename("wal/b", "wal/c").unwrap();
        fs::remove_file(directory.0.join("wal/c")).unwrap();
        other.sync().unwrap_err();
        disk.disown();
        other.sync().unwrap();
    }

    #[test]
    fn a_stamp_with_two_names_is_one() {
        let directory = Directory::new();
        Disk::open(&directory.0).unwrap().create("wal/a").unwrap();
        fs::write(directory.0.join("stamp-1"), "").unwrap();
        fs::hard_link(directory.0.join("stamp-1"), directory.0.join("stamp-2")).unwrap();
        let disk = Disk::open(&directory.0).unwrap();
        disk.sync_directory("wal").unwrap();
        assert_eq!(disk.list("").unwrap().iter().filter(|name| name.starts_with("stamp-")).count(), 1);
    }

    #[test]
    fn what_is_allocated_takes_space() {
        use std::os::unix::fs::MetadataExt;
        let directory = Directory::new();
        assert!(Disk::open(&directory.0).unwrap().create("file").unwrap().allocate(1 << 20).unwrap());
        let found = fs::metadata(directory.0.join("file")).unwrap();
        assert!(found.len() == 1 << 20 && found.blocks() * 512 >= 1 << 20);
    }

    #[test]
    fn sequential_files_have_every_byte_that_was_written() {
        let directory = std::env::temp_dir().join(format!("warren-sequential-{}", std::process::id()));
        let disk = Disk::open(&directory).unwrap();
        for lengths in [&[0][..], &[1], &[4096], &[4095, 2, 5000], &[3 << 20, 17], &[1 << 20], &[(1 << 20) - 1, 1, 1]] {
            let file = disk.create_sequential("a").unwrap();
            let mut expected = Vec::new();
            for (number, length) in lengths.iter().enumerate() {
                let piece: Vec<u8> = (0..*length).map(|at| (at * 7 + number) as u8).collect();
                file.write_at(&[IoSlice::new(&piece)], expected.len() as u64).unwrap();
                expected.extend_from_slice(&piece);
            }
            assert!(file.write_at(&[IoSlice::new(b"x")], expected.len() as u64 + 1).is_err() || lengths == [0]);
            file.sync().unwrap();
            let read = fs::read(directory.join("a")).unwrap();
            assert!(read == expected, "{lengths:?}: {} bytes", read.len());
        }
        fs::remove_dir_all(directory).unwrap();
    }
}
