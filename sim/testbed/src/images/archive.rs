//! Reads the members of an archive of images, which is a tar file or a directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tar::EntryType;

use super::cache::Cache;
use super::error::{invalid, within};
use super::limits::{BYTES_MAX, METADATA_BYTES_MAX, Usage, exceeded};
use super::stream::{self, BUFFER_BYTES, Compression};

const LINKS_MAX: usize = 8;

pub(super) enum Member {
    /// Its offset and size.
    File(u64, u64),
    /// The name of another member. Older versions of `docker save` link equal layers.
    Link(Vec<u8>),
}

pub(super) enum Archive {
    Directory(PathBuf),
    Tar(File, BTreeMap<Vec<u8>, Member>),
}

fn normalized(name: &[u8]) -> Vec<u8> {
    stream::components(name).join(&b'/')
}

fn head(file: &File) -> io::Result<[u8; 512]> {
    let mut head = [0; 512];
    file.read_at(&mut head, 0).map(|_| head)
}

fn is_tar(head: &[u8; 512]) -> bool {
    head[257..].starts_with(b"ustar")
}

impl Archive {
    /// Whether a path looks like an archive, and not like another file in the same directory.
    pub fn is_at(path: &Path) -> bool {
        if !path.is_file() {
            return ["index.json", "manifest.json"].iter().any(|name| path.join(name).is_file());
        }
        let head = File::open(path).and_then(|file| head(&file));
        path.extension().is_some_and(|it| it == "tar")
            || head.map_or(true, |head| is_tar(&head) || Compression::of(&head).is_some())
    }

    pub fn open(path: &Path, cache: &Cache) -> io::Result<Self> {
        match path.metadata()? {
            it if it.is_dir() => Ok(Self::Directory(path.to_owned())),
            it if it.is_file() => Self::of_file(File::open(path)?, cache),
            _ => Err(io::Error::new(ErrorKind::Unsupported, "it is neither a regular file nor a directory")),
        }
    }

    /// Members are read in any order, so a compressed file is first decompressed into the cache.
    pub fn of_file(mut file: File, cache: &Cache) -> io::Result<Self> {
        file.rewind()?;
        if Compression::of(&head(&file)?).is_some() {
            let mut plain = BufWriter::with_capacity(BUFFER_BYTES, cache.temporary_file()?);
            if io::copy(&mut stream::decompressed(&file)?.take(BYTES_MAX + 1), &mut plain)? > BYTES_MAX {
                return Err(exceeded(format!("{} GiB for a compressed archive", BYTES_MAX >> 30)));
            }
            plain.flush()?;
            file = plain.into_inner()?;
            file.rewind()?;
        }
        if !is_tar(&head(&file)?) {
            return Err(invalid("it is not a tar archive"));
        }
        let (mut members, mut usage, length) = (BTreeMap::new(), Usage::default(), file.metadata()?.len());
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            usage.add_file(0)?;
            let (name, target) =
                (normalized(&entry.path_bytes()), entry.link_name_bytes().unwrap_or_default());
            let member = match entry.header().entry_type() {
                EntryType::Regular if entry.raw_file_position().saturating_add(entry.size()) > length => {
                    return Err(invalid("it is truncated"));
                }
                EntryType::Regular => Member::File(entry.raw_file_position(), entry.size()),
                EntryType::Link => Member::Link(normalized(&target)),
                EntryType::Symlink => Member::Link(normalized(&[&name[..], b"/../", &target].concat())),
                _ => continue,
            };
            members.insert(name, member);
        }
        Ok(Self::Tar(file, members))
    }

    /// Opens a member, if it exists. Only one can be read at a time.
    pub fn member(&self, name: &str) -> io::Result<Option<io::Take<File>>> {
        let name = normalized(name.as_bytes());
        match self {
            Self::Directory(directory) => {
                let path = directory.join(&*String::from_utf8_lossy(&name));
                path.is_file().then(|| Ok(File::open(&path)?.take(path.metadata()?.len()))).transpose()
            }
            Self::Tar(file, members) => {
                let follow =
                    |it: &&Member| if let Member::Link(name) = it { members.get(name) } else { None };
                let last = std::iter::successors(members.get(&name), follow).take(LINKS_MAX).last();
                let Some(&Member::File(offset, size)) = last else { return Ok(None) };
                let mut file = file.try_clone()?;
                file.seek(SeekFrom::Start(offset))?;
                Ok(Some(file.take(size)))
            }
        }
    }

    /// Reads a small member, if it exists.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let read = |mut member: io::Take<File>| {
            if member.limit() > METADATA_BYTES_MAX {
                return Err(exceeded(format!("{} MiB for metadata", METADATA_BYTES_MAX >> 20)));
            }
            let mut bytes = Vec::new();
            member.read_to_end(&mut bytes).map(|_| bytes)
        };
        self.member(name).and_then(|it| it.map(read).transpose()).map_err(within(name))
    }
}
