//! A log file with size-based rotation: `x.log`, `x.log.1`, `x.log.2` and so on.
//!
//! A background thread writes the lines, so a slow disk does not block callers. If the disk is full or the thread
//! falls behind, lines are dropped and the process continues. The available crates panic or print to standard error
//! when a rename fails, and either would terminate a node whose standard error is closed.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use super::super::stderr::Log;
use eraft_storage::leveldb::private;

/// The maximum number of queued lines. Further lines are dropped.
const LINES_MAX: usize = 8192;

/// How long an exiting process waits for its queued lines to be written.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The retry interval while the queue is full.
const RETRY_EVERY: Duration = Duration::from_millis(5);

/// The bit of a file's mode that lets its group read it.
const GROUP_READ: u32 = 0o040;

/// The location and rotation limits of a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileOptions {
    /// The path of the log file. It is rotated only if it is a regular file.
    pub path: PathBuf,
    /// The size in bytes at which the file is rotated.
    pub bytes_max: u64,
    /// The number of files to keep, including the current one.
    pub files_max: usize,
}

enum Order {
    Write(Vec<u8>),
    /// Replies once all earlier lines have been written.
    Finish(SyncSender<()>),
}

/// A handle on the thread that writes the file.
#[derive(Clone)]
pub struct LogFile {
    orders: SyncSender<Order>,
    /// Set when another program has moved the file, so that the path is reopened for the next line.
    is_moved: Arc<AtomicBool>,
}

impl LogFile {
    /// Opens the file for appending and starts the writer thread.
    pub fn open(options: FileOptions) -> io::Result<Self> {
        let (orders, received) = sync_channel(LINES_MAX);
        let log = Self { orders, is_moved: Arc::default() };
        let is_moved = log.is_moved.clone();
        let mut files =
            Files { options, current: None, is_moved, is_torn: false, loses_lines: false, has_warned: false };
        files.current()?;
        thread::Builder::new().name("log-file".to_owned()).spawn(move || files.run(&received))?;
        Ok(log)
    }

    /// Reopens the path before the next line is written.
    pub fn reopen(&self) {
        self.is_moved.store(true, Ordering::Relaxed);
    }

    /// Waits up to one second for the queued lines to be written.
    pub fn finish(&self) {
        let end = Instant::now() + FINISH_MAX;
        let (done, is_done) = sync_channel(1);
        let mut order = Order::Finish(done);
        while let Err(TrySendError::Full(again)) = self.orders.try_send(order) {
            if Instant::now() >= end {
                return;
            }
            thread::sleep(RETRY_EVERY);
            order = again;
        }
        let _ = is_done.recv_timeout(end.saturating_duration_since(Instant::now()));
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = self.orders.try_send(Order::Write(line.to_vec()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The state of the writer thread.
struct Files {
    options: FileOptions,
    /// The file that is being written, and its size.
    current: Option<(File, u64)>,
    is_moved: Arc<AtomicBool>,
    /// Whether the last line may have been written only in part.
    is_torn: bool,
    /// Whether the last line was dropped because of an error.
    loses_lines: bool,
    /// Whether the warning that the file is not rotated has been printed.
    has_warned: bool,
}

impl Files {
    fn run(mut self, orders: &Receiver<Order>) {
        while let Ok(order) = orders.recv() {
            match order {
                Order::Write(line) => {
                    let written = self.write(&line);
                    if let Err(error) = &written {
                        self.current = None;
                        self.report(error);
                    }
                    self.loses_lines = written.is_err();
                }
                Order::Finish(done) => drop(done.send(())),
            }
        }
    }

    /// Reports a write error on standard error, once per run of consecutive failures.
    fn report(&self, error: &io::Error) {
        if !self.loses_lines {
            let path = self.options.path.display();
            let said = format!(
                "eraft: cannot write log file {path}: {error}; log lines are dropped until writing succeeds\n"
            );
            let _ = Log.write(said.as_bytes());
        }
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes_max = self.options.bytes_max;
        // Writes to a deleted file succeed but can never be read, so reopen the path.
        let is_removed =
            |(file, _): &(File, u64)| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
        if self.is_moved.swap(false, Ordering::Relaxed) || self.current.as_ref().is_some_and(is_removed) {
            self.current = None;
        }
        let (_, bytes) = self.current()?;
        if *bytes > 0 && *bytes + line.len() as u64 > bytes_max {
            self.rotate();
        }
        let is_torn = self.is_torn;
        let (file, bytes) = self.current()?;
        if is_torn {
            file.write_all(b"\n")?;
        }
        let written = file.write_all(line);
        *bytes += line.len() as u64;
        self.is_torn = written.is_err();
        written
    }

    /// Returns the current file and its size, opening the file if necessary.
    fn current(&mut self) -> io::Result<&mut (File, u64)> {
        if self.current.is_none() {
            let file = private::options().append(true).create(true).open(&self.options.path)?;
            let bytes = file.metadata()?.len();
            self.current = Some((file, bytes));
        }
        Ok(self.current.as_mut().expect("just set"))
    }

    /// Renames each file to the next number and discards the oldest. If the current file cannot be renamed, it is
    /// truncated so that it does not fill the disk.
    ///
    /// Only a regular file that is still at the configured path is rotated. A symbolic link such as `/dev/stdout`, a
    /// device or a pipe is written to without a size limit. If another program has moved the file, the file is just
    /// closed.
    fn rotate(&mut self) {
        let Some((file, _)) = self.current.take() else { return };
        let path = &self.options.path;
        let Ok(named) = fs::symlink_metadata(path) else { return };
        if !named.is_file() {
            // Reopening a pipe could block, so keep the file and check again after the next `bytes_max` bytes.
            if file.metadata().is_ok_and(|open| open.is_file())
                && !std::mem::replace(&mut self.has_warned, true)
            {
                let path = path.display();
                let warning = format!("eraft: log file {path} is a symbolic link and is not rotated\n");
                let _ = Log.write(warning.as_bytes());
            }
            self.current = Some((file, 0));
            return;
        }
        if !file.metadata().is_ok_and(|open| (open.dev(), open.ino()) == (named.dev(), named.ino())) {
            return;
        }
        let oldest = self.options.files_max.saturating_sub(1);
        for number in (1..oldest).rev() {
            let _ = fs::rename(numbered(path, number), numbered(path, number + 1));
        }
        if oldest == 0 || fs::rename(path, numbered(path, 1)).is_err() {
            let _ = file.set_len(0);
        } else if named.mode() & GROUP_READ != 0
            && let Ok((next, _)) = self.current()
            && next.metadata().is_ok_and(|next| next.gid() == named.gid())
        {
            // An operator has let the file's group read it, for example for a log shipper.
            let _ = next.set_permissions(Permissions::from_mode(0o600 | GROUP_READ));
        }
    }
}

fn numbered(path: &Path, number: usize) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(format!(".{number}"));
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(directory: &Path) -> Vec<(String, String)> {
        let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
        let text = |entry: fs::DirEntry| {
            (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
        };
        let mut texts: Vec<_> = entries.map(text).collect();
        texts.sort();
        texts
    }

    fn named(files: &[(&str, &str)]) -> Vec<(String, String)> {
        files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn files_are_bounded_in_size_and_number_and_go_on_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.log");
        let options = FileOptions { path: path.clone(), bytes_max: 8, files_max: 3 };
        for lines in [["one\n", "two\n", "three\n"], ["4\n", "five\n", "six six six\n"]] {
            let mut log = LogFile::open(options.clone()).unwrap();
            lines.iter().for_each(|line| log.write_all(line.as_bytes()).unwrap());
            log.finish();
        }
        let left = [("x.log", "six six six\n"), ("x.log.1", "five\n"), ("x.log.2", "three\n4\n")];
        assert_eq!(texts(directory.path()), named(&left));
        let options = FileOptions { path: directory.path().join("none/x.log"), ..options };
        assert!(LogFile::open(options).is_err());
    }

    /// Writes three lines, each of which fills a file.
    fn overfill(log: &mut LogFile) {
        ["one\n", "two\n", "six\n"].iter().for_each(|line| log.write_all(line.as_bytes()).unwrap());
        log.finish();
    }

    #[test]
    fn log_file_is_private_unless_its_group_was_given_access() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.log");
        let mode = || path.metadata().unwrap().mode() & 0o777;
        let mut log = LogFile::open(FileOptions { path: path.clone(), bytes_max: 4, files_max: 2 }).unwrap();
        overfill(&mut log);
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        overfill(&mut log);
        assert_eq!(mode(), 0o640);
    }

    #[test]
    fn log_file_does_not_rotate_or_truncate_through_a_symbolic_link() {
        for files_max in [1, 3] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("link");
            std::os::unix::fs::symlink("target", &path).unwrap();
            overfill(
                &mut LogFile::open(FileOptions { path: path.clone(), bytes_max: 4, files_max }).unwrap(),
            );
            assert!(path.is_symlink());
            let all = "one\ntwo\nsix\n";
            assert_eq!(texts(directory.path()), named(&[("link", all), ("target", all)]));
        }
    }

    #[test]
    fn log_file_does_not_rotate_a_named_pipe() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let read = path.clone();
        let reader = thread::spawn(move || fs::read_to_string(read).unwrap());
        overfill(&mut LogFile::open(FileOptions { path, bytes_max: 4, files_max: 3 }).unwrap());
        assert_eq!(reader.join().unwrap(), "one\ntwo\nsix\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn log_file_does_not_truncate_a_file_that_another_program_moved() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.log");
        let mut log = LogFile::open(FileOptions { path: path.clone(), bytes_max: 8, files_max: 3 }).unwrap();
        fs::rename(&path, directory.path().join("old")).unwrap();
        overfill(&mut log);
        assert_eq!(texts(directory.path()), named(&[("old", "one\ntwo\n"), ("x.log", "six\n")]));
    }

    #[test]
    fn a_file_whose_directory_was_removed_is_there_again_once_it_can_be() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path().join("logs");
        let options = FileOptions { path: folder.join("x.log"), bytes_max: 100, files_max: 1 };
        fs::create_dir(&folder).unwrap();
        let mut log = LogFile::open(options).unwrap();
        let mut write = |line: &[u8]| {
            log.write_all(line).unwrap();
            log.finish();
        };
        write(b"one\n");
        fs::remove_dir_all(&folder).unwrap();
        write(b"lost\n");
        fs::create_dir(&folder).unwrap();
        write(b"two\n");
        assert_eq!(texts(&folder), named(&[("x.log", "two\n")]));
    }

    #[test]
    fn the_end_waits_for_room_behind_the_last_lines() {
        let (orders, received) = sync_channel(1);
        let mut log = LogFile { orders, is_moved: Arc::default() };
        log.write_all(b"one\n").unwrap();
        let finishing = thread::spawn(move || log.finish());
        thread::sleep(RETRY_EVERY * 4);
        assert!(matches!(received.recv(), Ok(Order::Write(_))));
        assert!(matches!(received.recv(), Ok(Order::Finish(_))));
        finishing.join().unwrap();
    }

    #[test]
    fn a_file_that_was_moved_is_left_alone_once_it_is_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x.log");
        let mut log =
            LogFile::open(FileOptions { path: path.clone(), bytes_max: 100, files_max: 1 }).unwrap();
        log.write_all(b"one\n").unwrap();
        log.finish();
        fs::rename(&path, directory.path().join("old")).unwrap();
        log.write_all(b"two\n").unwrap();
        log.finish();
        log.reopen();
        log.write_all(b"three\n").unwrap();
        log.finish();
        assert_eq!(texts(directory.path()), named(&[("old", "one\ntwo\n"), ("x.log", "three\n")]));
    }
}
