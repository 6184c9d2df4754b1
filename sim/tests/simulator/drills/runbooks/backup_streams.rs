//! Runbooks for saves whose streams fail or are interrupted. A save must resume, and must never store wrong data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use eraft_machine::kv::KEY_BYTES_CEILING;
use eraft_node::service::backup_checksum;
use eraft_ops::ErrorKind::{Refused, Unavailable, WriteFailed};
use eraft_ops::backup::{self, SaveOptions};
use eraft_ops::{Connection, Reporter};
use eraft_proto::backup::Chunk;
use eraft_proto::backup::piece::Content;
use tonic::Code;

use super::Pairs;
use super::backup_files::{read, save, write};
use super::expect::{Fails as _, Messages, Succeeds as _};
use super::group::Group;
use super::sandbox::{Sandbox, delete, put_all};
use super::stub::{Defect, Proxy, Stub};
use crate::drills::rig::Behavior;
use crate::drills::{Checked, ensure, same};

/// The data fills one frame of a backup file and part of a second, and has several key ranges.
const KEYS: u64 = 20;
const VALUE_BYTES: usize = 14_000;

const TRUNCATED: Defect = Defect::Pieces(|pieces| drop(pieces.pop()));

const DEFECTS: [Defect; 8] = [
    TRUNCATED,
    Defect::Request(|request| request.known.reverse()),
    Defect::Pieces(|pieces| drop(pieces.remove(0))),
    Defect::Pieces(|pieces| drop(pieces.remove(1))),
    Defect::Pieces(|pieces| pieces.insert(1, pieces[0].clone())),
    Defect::Pieces(|pieces| change_chunks(pieces, |chunk| chunk.pairs.reverse())),
    Defect::Pieces(|pieces| change_chunks(pieces, |chunk| chunk.known *= 100)),
    Defect::Pieces(|pieces| {
        for piece in pieces {
            if let Content::Chunk(chunk) = piece {
                chunk.pairs.iter_mut().for_each(|pair| pair.value = Some("corrupted in transit".into()));
            }
        }
    }),
];

/// Changes every chunk, and repairs its checksum.
fn change_chunks(pieces: &mut [Content], change: fn(&mut Chunk)) {
    for piece in pieces {
        if let Content::Chunk(chunk) = piece {
            change(chunk);
            chunk.checksum = backup_checksum(chunk);
        }
    }
}

fn partial_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "partial")).collect()
}

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let direct = group.start_all().await?;
    let mut pairs = sandbox.write(&direct, 0..KEYS, VALUE_BYTES).await?;
    let proxy = Proxy::start(sandbox, group.node(1).machine.address).await;
    let (connection, directory) = (sandbox.connect(proxy.address)?, sandbox.path("backups"));

    (0..20).for_each(|_| proxy.add(TRUNCATED));
    save(&connection, &directory).await.fails("a save whose streams all end early", Unavailable)?;
    let partial = read(partial_files(&directory).first().ok_or("a failed save has left no partial file")?)?;
    let leave_partial_files = || {
        write(&directory.join(".1-full.eraft.partial"), &partial[..100])?;
        write(&directory.join(".2-increment.eraft.partial"), &partial)
    };
    leave_partial_files()?;
    proxy.add(TRUNCATED);
    let messages = Messages::default();
    let saved = backup::save(&connection, &directory, &SaveOptions::default(), &messages.reporter()).await;
    let received = saved.succeeds("a resumed save")?.received_bytes;
    messages.warnings("a save that resumes once", 1)?;
    ensure(received < 2 * VALUE_BYTES as u64, || format!("a resumed save has received {received} bytes"))?;
    same("the partial files after a full backup", partial_files(&directory), vec![])?;

    pairs.extend(sandbox.write(&direct, [sandbox.between(5, 9)], VALUE_BYTES).await?);
    delete(&direct, &mut pairs, sandbox.between(10, 14)).await?;
    leave_partial_files()?;
    DEFECTS.into_iter().for_each(|defect| proxy.add(defect));
    let saved = save(&connection, &directory).await.succeeds("a save over defective streams")?;
    same("the changes", (saved.manifest.kind(), saved.manifest.changes()), ("increment", 2))?;
    same("the defects that the save has not met", proxy.defects.lock().len(), 0)?;
    same("the partial files after an incremental backup", partial_files(&directory), vec![])?;
    sandbox.expect_backup("restoring after defective streams", &directory, &pairs).await?;

    unusable_partial_files(sandbox, &direct, &partial, &pairs).await?;
    for (behavior, kind) in [
        (Behavior::Fail(Code::Unimplemented), Refused),
        (Behavior::Fail(Code::PermissionDenied), Refused),
        (Behavior::Hang, Unavailable),
        (Behavior::Respond(None), Unavailable),
    ] {
        let what = format!("a save from a node with the response {behavior:?}");
        let mut connection = sandbox.connect(Stub { status: None, behavior }.start(sandbox).await)?;
        connection.timeout = Duration::from_millis(500);
        save(&connection, &directory).await.fails(&what, kind)?;
    }
    Ok(())
}

/// A partial file must not prevent a save, even if it is corrupted while the save uses it.
async fn unusable_partial_files(
    sandbox: &Sandbox,
    connection: &Connection,
    partial: &[u8],
    pairs: &Pairs,
) -> Checked {
    let options = SaveOptions::default();
    write(&sandbox.path(".short.eraft.partial"), &partial[..100])?;
    save(connection, &sandbox.path("short.eraft")).await.succeeds("a save after a torn write")?;

    write(&sandbox.path(".rotten.eraft.partial"), partial)?;
    let (file, claimed) = (sandbox.path("rotten.eraft"), sandbox.path(".rotten.eraft.rest.eraft.partial"));
    let truncate = Reporter::new(move |_| {
        drop(fs::File::options().write(true).open(&claimed).and_then(|file| file.set_len(100)));
    });
    backup::save(connection, &file, &options, &truncate)
        .await
        .succeeds("a save with a corrupt partial file")?;
    sandbox.expect_backup("restoring after a corrupt partial file", &file, pairs).await?;

    write(&sandbox.path(".taken.eraft.partial"), partial)?;
    let (file, taken) = (sandbox.path("taken.eraft"), sandbox.path("taken.eraft"));
    let occupy = Reporter::new(move |_| drop(fs::create_dir(&taken)));
    backup::save(connection, &file, &options, &occupy)
        .await
        .fails("a save whose name is taken", WriteFailed)?;
    same("the partial files after a write failure", partial_files(&sandbox.path("")), vec![])
}

/// With the longest keys, the key ranges of an incremental backup must be merged to fit into its request.
pub(super) async fn long_keys(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let (connection, directory) = (group.start_all().await?, sandbox.path("backups"));
    let key = |number: u64| Bytes::from(vec![b'A' + number as u8; KEY_BYTES_CEILING]);
    let count = sandbox.between(32, 35);
    let mut pairs: Pairs = (0..count).map(|number| (key(number), "old".into())).collect();
    put_all(&connection, &pairs).await?;
    save(&connection, &directory).await.succeeds("a full backup")?;
    let changed = Pairs::from([(key(sandbox.between(0, count - 1)), "new".into())]);
    put_all(&connection, &changed).await?;
    pairs.extend(changed);
    let saved = save(&connection, &directory).await.succeeds("an incremental backup")?;
    same("the changes", saved.manifest.changes(), 1)?;
    ensure(saved.received_bytes < 3 * KEY_BYTES_CEILING as u64, || {
        format!("an incremental backup of one key has received {} bytes", saved.received_bytes)
    })?;
    sandbox.expect_backup("restoring long keys", &directory, &pairs).await
}
