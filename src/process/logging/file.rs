//! A log file that begins anew at a size, and of which a bounded number is kept: `x.log`, `x.log.1`, `x.log.2`, ….
//!
//! A thread writes the lines, so that a slow disk holds up no caller. What cannot be written, because the disk is full or the
//! thread is behind, is lost; the process goes on. (The crates for this panic or print to standard error when a rename fails,
//! and either would end a node whose standard error is closed.)

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use super::super::stderr::Log;

/// The most lines that wait to be written; more are lost.
const LINES_MAX: usize = 8192;

/// The longest wait for the last lines of a process.
const LAST_PATIENCE: Duration = Duration::from_secs(1);

/// While there is no room for another order, it is tried again this often.
const ROOM_EVERY: Duration = Duration::from_millis(5);

/// Where a process logs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileOptions {
    /// The file.
    pub path: PathBuf,
    /// A file of this many bytes is followed by the next one.
    pub bytes_max: u64,
    /// The most files, with the one that is being written.
    pub files_max: usize,
}

enum Order {
    Write(Vec<u8>),
    /// Answers when all lines before are written.
    Finish(SyncSender<()>),
}

/// A handle on the thread that writes the file.
#[derive(Clone)]
pub struct LogFile {
    orders: SyncSender<Order>,
    /// Another program has moved the file, so the next line goes to a new one of its name.
    is_moved: Arc<AtomicBool>,
}

impl LogFile {
    /// Opens the file, or says why it cannot be written.
    pub fn open(options: FileOptions) -> io::Result<Self> {
        let (orders, received) = sync_channel(LINES_MAX);
        let log = Self { orders, is_moved: Arc::default() };
        let is_moved = log.is_moved.clone();
        let mut files = Files { options, current: None, is_moved, is_torn: false, loses_lines: false };
        files.current()?;
        thread::Builder::new().name("log-file".to_owned()).spawn(move || files.obey(&received))?;
        Ok(log)
    }

    /// Opens the file by its name again before the next line is written.
    pub fn reopen(&self) {
        self.is_moved.store(true, Ordering::Relaxed);
    }

    /// Waits until the lines so far are written, for a second at most.
    pub fn finish(&self) {
        let end = Instant::now() + LAST_PATIENCE;
        let (done, is_done) = sync_channel(1);
        let mut order = Order::Finish(done);
        while let Err(TrySendError::Full(again)) = self.orders.try_send(order) {
            if Instant::now() >= end {
                return;
            }
            thread::sleep(ROOM_EVERY);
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

/// The files themselves.
struct Files {
    options: FileOptions,
    /// The file that is being written, and its size.
    current: Option<(File, u64)>,
    is_moved: Arc<AtomicBool>,
    /// The last line was written in part.
    is_torn: bool,
    /// The last line could not be written.
    loses_lines: bool,
}

impl Files {
    fn obey(mut self, orders: &Receiver<Order>) {
        while let Ok(order) = orders.recv() {
            match order {
                Order::Write(line) => {
                    let written = self.write(&line);
                    if let Err(error) = &written {
                        self.current = None;
                        self.complain(error);
                    }
                    self.loses_lines = written.is_err();
                }
                Order::Finish(done) => drop(done.send(())),
            }
        }
    }

    /// Says on standard error why lines are lost, unless that was said of the last one.
    fn complain(&self, error: &io::Error) {
        if !self.loses_lines {
            let path = self.options.path.display();
            let said = format!("eraft: {path}: {error}; lines of the log are lost until it can be written\n");
            let _ = Log.write(said.as_bytes());
        }
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes_max = self.options.bytes_max;
        // A removed file can still be written, but its lines could never be read. So open a new one.
        let is_removed =
            |(file, _): &(File, u64)| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
        if self.is_moved.swap(false, Ordering::Relaxed) || self.current.as_ref().is_some_and(is_removed) {
            self.current = None;
        }
        let (_, bytes) = self.current()?;
        if *bytes > 0 && *bytes + line.len() as u64 > bytes_max {
            self.begin_next();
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

    /// The file that is being written, opened if it is not.
    fn current(&mut self) -> io::Result<&mut (File, u64)> {
        if self.current.is_none() {
            let file = OpenOptions::new().append(true).create(true).open(&self.options.path)?;
            let bytes = file.metadata()?.len();
            self.current = Some((file, bytes));
        }
        Ok(self.current.as_mut().expect("just set"))
    }

    /// Gives every file the next number, and drops the oldest one. If the names cannot be changed, the file is emptied:
    /// it must not fill the disk.
    fn begin_next(&mut self) {
        let Some((file, _)) = self.current.take() else { return };
        let path = &self.options.path;
        let oldest = self.options.files_max.saturating_sub(1);
        for number in (1..oldest).rev() {
            let _ = fs::rename(numbered(path, number), numbered(path, number + 1));
        }
        if oldest == 0 || fs::rename(path, numbered(path, 1)).is_err() {
            let _ = file.set_len(0);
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
        thread::sleep(ROOM_EVERY * 4);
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
