//! Makes the tree of a bind mount from real files. Owners and times are fixed, so that every checkout gives the same runs.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use eraft_testbed_os::tree::{Content, Node, Tree};
use rustix::fs::Access;
use xxhash_rust::xxh3::Xxh3;

use super::cache::Cache;
use super::error::{ImageError, Reason};
use super::limits::Usage;
use super::stream::BUFFER_BYTES;

/// The first user of most Linux systems, which many images expect to own mounted files.
const OWNER: (u32, u32) = (1000, 1000);
/// One day before the default date.
const MODIFIED: u64 = 1_893_369_600;
/// The default directory of artifacts, which no tree contains.
pub(super) const ARTIFACTS: &str = "target/testbed";
/// Their files describe the real machine.
const KERNEL_DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Returns `None` for a socket, a named pipe or a device.
fn node(path: &Path, metadata: &Metadata) -> io::Result<Option<Node>> {
    let content = match metadata.file_type() {
        kind if kind.is_dir() => Content::Directory(BTreeMap::new()),
        kind if kind.is_file() => Content::File(path.to_owned(), metadata.len()),
        kind if kind.is_symlink() => Content::Link(fs::read_link(path)?.into_os_string().into_vec()),
        _ => return Ok(None),
    };
    Ok(Some(Node { content, permissions: metadata.mode() & 0o7777, owner: OWNER, modified: MODIFIED }))
}

/// Whether the testbed itself writes to a path. A mount of the whole project would otherwise change with each artifact.
fn is_output(path: &Path, cache: Option<&Path>) -> bool {
    let has_only_artifacts =
        || path.read_dir().is_ok_and(|it| it.flatten().all(|it| it.file_name() == "testbed"));
    Some(path) == cache || path.ends_with(ARTIFACTS) || path.ends_with("target") && has_only_artifacts()
}

/// Whether the user lacks the permission for a file or directory, as for the data that a real container has left.
fn is_forbidden(path: &Path, content: &Content) -> bool {
    let needed = match content {
        Content::Directory(_) => Access::READ_OK | Access::EXEC_OK,
        Content::File(..) => Access::READ_OK,
        _ => return false,
    };
    rustix::fs::access(path, needed) == Err(rustix::io::Errno::ACCESS)
}

/// Also returns the paths whose contents the user may not read, and which are therefore left out.
pub(super) fn read(root: &Path) -> Result<(Tree, Vec<PathBuf>), ImageError> {
    let failed = |path: &Path, error| ImageError::from(Reason::Mount(path.to_owned(), error));
    let top = match root.metadata() {
        _ if KERNEL_DIRECTORIES.iter().any(|it| root.starts_with(it) && !root.starts_with("/dev/shm"))
            || root == Path::new("/") =>
        {
            Err(io::Error::other("hosts have their own /dev, /proc and /sys"))
        }
        // Docker creates a missing directory.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            let content = Content::Directory(BTreeMap::new());
            Ok(Some(Node { content, permissions: 0o755, owner: (0, 0), modified: MODIFIED }))
        }
        metadata => metadata.and_then(|it| node(root, &it)),
    };
    let top =
        top.and_then(|it| it.ok_or_else(|| io::Error::other("it is neither a regular file nor a directory")));
    let mut nodes = vec![top.map_err(|error| failed(root, error))?];
    let mut pending = Vec::from_iter(root.is_dir().then(|| (Tree::ROOT, root.to_owned())));
    let (mut usage, cache) = (Usage::default(), Cache::location().canonicalize().ok());
    let mut forbidden = Vec::from_iter(root.try_exists().is_err().then(|| root.to_owned()));
    while let Some((position, directory)) = pending.pop() {
        if is_forbidden(&directory, &nodes[position].content) {
            nodes[position].permissions = 0o755;
            forbidden.push(directory);
            continue;
        }
        let paths = directory.read_dir().and_then(|all| all.map(|it| Ok(it?.path())).collect());
        let mut paths: Vec<PathBuf> = paths.map_err(|error| failed(&directory, error))?;
        paths.sort();
        let mut entries = BTreeMap::new();
        for path in paths.into_iter().filter(|it| !is_output(it, cache.as_deref())) {
            let node = path.symlink_metadata().and_then(|it| node(&path, &it));
            let Some(node) = node.map_err(|error| failed(&path, error))? else { continue };
            if matches!(node.content, Content::File(..)) && is_forbidden(&path, &node.content) {
                forbidden.push(path);
                continue;
            }
            let size = if let Content::File(_, size) = node.content { size } else { 0 };
            usage.add_file(size).map_err(|error| failed(root, error))?;
            entries.insert(path.file_name().unwrap_or_default().as_bytes().to_vec(), nodes.len());
            pending.extend(matches!(node.content, Content::Directory(_)).then_some((nodes.len(), path)));
            nodes.push(node);
        }
        nodes[position].content = Content::Directory(entries);
    }
    Ok((Tree::new(PathBuf::new(), nodes), forbidden))
}

/// Artifacts store the hash, so these bytes must not change.
fn hash_without_data(content: &Content, hasher: &mut Xxh3) {
    let number = |number: usize| (number as u64).to_le_bytes();
    match content {
        Content::Directory(entries) => {
            hasher.update(&[&[0; 4][..], &number(entries.len())].concat());
            for (name, node) in entries {
                hasher.update(&[&number(name.len())[..], name, &number(*node)].concat());
            }
        }
        Content::Link(target) => hasher.update(&[&[2, 0, 0, 0][..], &number(target.len()), target].concat()),
        // A tree of a bind mount has no named pipes.
        Content::File(..) | Content::Fifo => {}
    }
}

/// A hash of the names, permissions and contents in a tree.
pub(super) fn hash(tree: &Tree) -> Result<u64, ImageError> {
    let mut hasher = Xxh3::new();
    for Node { content, permissions, .. } in &tree.nodes {
        hasher.update(&permissions.to_le_bytes());
        let Content::File(path, size) = content else {
            hash_without_data(content, &mut hasher);
            continue;
        };
        let read = |file| {
            let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
            while let bytes @ [_, ..] = file.fill_buf()? {
                let count = bytes.len();
                hasher.update(bytes);
                file.consume(count);
            }
            Ok(())
        };
        File::open(path).and_then(read).map_err(|error| Reason::Mount(path.clone(), error))?;
        hasher.update(&size.to_le_bytes());
    }
    Ok(hasher.digest())
}
