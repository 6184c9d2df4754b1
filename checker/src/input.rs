//! Opens history files. A check may have to read its input again, so a pipe is copied while it is read.

use std::cell::OnceCell;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::SpooledTempFile;

/// The file names that are tried in a directory, in order of preference.
const FILE_NAMES: [&str; 6] =
    ["history.edn", "history.edn.gz", "history.jsonl", "history.jsonl.gz", "history.json", "history.json.gz"];

/// A longer copy moves from memory to a private file without a name.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// A longer copy is dropped. It could not be ordered by time anyway.
const COPY_BYTES_MAX: u64 = 2 << 30;

/// How long [`Input::read_on`] waits for the end of a pipe.
const END_WAIT: Duration = Duration::from_millis(500);

pub type Reader = BufReader<Box<dyn Read + Send>>;

/// Resolves a directory to the history file in it, or in its `latest` subdirectory, where Jepsen links a test's last run.
pub fn history_in(file: String) -> String {
    let folders = [Path::new(&file).to_owned(), Path::new(&file).join("latest")];
    let mut paths = folders.iter().flat_map(|folder| FILE_NAMES.map(|name| folder.join(name)));
    let found = if folders[0].is_dir() { paths.find(|path| path.is_file()) } else { None };
    found.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or(file)
}

/// A file, or `-` for standard input.
pub struct Input {
    pub name: String,
    is_read_once: bool,
    spool: OnceCell<Arc<Mutex<Spool>>>,
}

impl Input {
    /// With `is_read_once`, a pipe is not copied.
    pub fn new(name: &str, is_read_once: bool) -> Input {
        Input { name: name.to_owned(), is_read_once, spool: OnceCell::new() }
    }

    /// Reads from the start. For a pipe, later calls return the lines that the first reader has received.
    pub fn open(&self) -> Result<Reader, String> {
        let name = &self.name;
        let reader: Box<dyn Read + Send> = match self.spool.get() {
            Some(spool) => {
                let Spool { copy, kept, .. } = &*spool.lock();
                copy.as_ref().map_err(|error| format!("{name}: cannot read the pipe again: {error}"))?;
                Box::new(Replay { spool: spool.clone(), offset: 0 }.take(*kept))
            }
            None if name == "-" => self.copied(io::stdin()),
            None if Path::new(name).is_dir() => {
                let names = FILE_NAMES.join(", ");
                return Err(format!(
                    "{name}: the directory contains none of {names}; specify the history file"
                ));
            }
            None => {
                let file =
                    File::open(name).map_err(|error| format!("{name}: cannot open the file: {error}"))?;
                if Path::new(name).is_file() { Box::new(file) } else { self.copied(file) }
            }
        };
        Ok(BufReader::with_capacity(1 << 16, reader))
    }

    fn copied(&self, pipe: impl Read + Send + 'static) -> Box<dyn Read + Send> {
        if self.is_read_once {
            return Box::new(pipe);
        }
        let spool = Spool { copy: Ok(SpooledTempFile::new(MEMORY_BYTES_MAX)), length: 0, kept: 0 };
        Box::new(Tee { pipe, spool: self.spool.get_or_init(|| Arc::new(Mutex::new(spool))).clone() })
    }

    /// Copies the rest of a pipe, as far as it arrives soon. `reader` is the first one.
    pub fn read_on(&self, mut reader: Reader) {
        if self.spool.get().is_some() {
            let (sender, receiver) = mpsc::channel();
            std::thread::spawn(move || sender.send(io::copy(&mut reader, &mut io::sink())));
            let _ = receiver.recv_timeout(END_WAIT);
        }
    }
}

struct Spool {
    /// An error matters only to a check that needs the copy.
    copy: io::Result<SpooledTempFile>,
    length: u64,
    /// The length without a line that is still arriving.
    kept: u64,
}

impl Spool {
    /// No bytes mean the end of the pipe.
    fn append(&mut self, bytes: &[u8]) {
        let Ok(copy) = &mut self.copy else { return };
        let written = match self.length > COPY_BYTES_MAX {
            true => Err(io::Error::other("it is longer than 2 GiB")),
            false => copy.seek(SeekFrom::End(0)).and_then(|_| copy.write_all(bytes)),
        };
        if let Err(error) = written {
            self.copy = Err(error);
        }
        if bytes.is_empty() {
            self.kept = self.length;
        } else if let Some(line_end) = memchr::memrchr(b'\n', bytes) {
            self.kept = self.length + line_end as u64 + 1;
        }
        self.length += bytes.len() as u64;
    }
}

struct Tee<R> {
    pipe: R,
    spool: Arc<Mutex<Spool>>,
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        self.spool.lock().append(&buffer[..count]);
        Ok(count)
    }
}

struct Replay {
    spool: Arc<Mutex<Spool>>,
    offset: u64,
}

impl Read for Replay {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut spool = self.spool.lock();
        let copy = spool.copy.as_mut().map_err(|error| io::Error::other(error.to_string()))?;
        copy.seek(SeekFrom::Start(self.offset))?;
        let count = copy.read(buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}
