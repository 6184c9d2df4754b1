//! Generates the Rust code of `proto/` and `src/etcd/proto/`: `cargo run -p eraft-proto-generator`.
//!
//! The code is committed, so that no other build compiles the generators. A test checks that it is current.

use std::fs;
use std::path::Path;

use prost::Message as _;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
/// Writes files into an empty directory.
type Generator = fn(&Path) -> Result;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const STORE_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const STORE_FILES: [&str; 8] = [
    "raft.proto",
    "kv.proto",
    "ctrler.proto",
    "shardkv.proto",
    "txn.proto",
    "admin.proto",
    "backup.proto",
    "api.proto",
];
const ETCD_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../src/etcd/proto");
const ETCD_FILES: [&str; 6] =
    ["election.proto", "health.proto", "internal.proto", "kv.proto", "lock.proto", "rpc.proto"];

const OUTPUTS: [(&str, Generator); 3] = [
    ("src/messages/src/generated", store_messages),
    ("src/proto/src/generated", store_services),
    ("src/etcd/src/generated", etcd),
];

/// Messages that are `Eq` and `Hash`, although prost derives neither for what holds a list of messages, as `Membership` does.
const HASHED: [&str; 14] = [
    ".eraft.txn.v1.State",
    ".eraft.raft.v1.Membership",
    ".eraft.raft.v1.Entry",
    ".eraft.raft.v1.HardState",
    ".eraft.raft.v1.AppliedState",
    ".eraft.raft.v1.SnapshotOffer",
    ".eraft.raft.v1.SnapshotProgress",
    ".eraft.txn.v1.Outcome",
    ".eraft.txn.v1.Vote",
    ".eraft.txn.v1.StepResult",
    ".eraft.kv.v1.MutationResult",
    ".eraft.kv.v1.IdempotencyRecord",
    ".eraft.kv.v1.SessionReply",
    ".eraft.backup.v1.Opened",
];

/// Large and rare fields, which would otherwise enlarge every command.
const BOXED: [&str; 6] = [
    ".eraft.kv.v1.Mutation.operation.write",
    ".eraft.kv.v1.Mutation.operation.step",
    ".eraft.kv.v1.Command.operation.step",
    ".eraft.kv.v1.Request.operation.step",
    ".eraft.kv.v1.MutationResult.result.step",
    ".eraft.shardkv.v1.Chunk.live",
];

fn store_messages(out: &Path) -> Result {
    let mut config = prost_build::Config::new();
    for message in HASHED {
        config.type_attribute(message, "#[derive(Eq, Hash)]");
    }
    for field in BOXED {
        config.boxed(field);
    }
    Ok(config.bytes(["."]).out_dir(out).compile_fds(protox::compile(STORE_FILES, [STORE_DIRECTORY])?)?)
}

fn store_services(out: &Path) -> Result {
    let descriptors = protox::compile(STORE_FILES, [STORE_DIRECTORY])?.encode_to_vec();
    grpc(tonic_build::configure().extern_path(".eraft", "::eraft_messages"), &descriptors, out)?;
    Ok(fs::write(out.join("api.bin"), protox::compile(["api.proto"], [STORE_DIRECTORY])?.encode_to_vec())?)
}

/// Generates etcd's messages, their gRPC clients and their JSON form.
fn etcd(out: &Path) -> Result {
    let descriptors = protox::compile(ETCD_FILES, [ETCD_DIRECTORY])?.encode_to_vec();
    grpc(tonic_build::configure().build_server(false).bytes(["."]), &descriptors, out)?;
    // eraft-etcd does not run on madsim.
    fs::remove_dir_all(out.join("sim"))?;
    pbjson_build::Builder::new()
        .register_descriptors(&descriptors)?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .out_dir(out)
        .build(&[".etcdserverpb", ".mvccpb", ".v3lockpb", ".v3electionpb", ".grpc.health.v1"])?;
    Ok(())
}

/// Writes the code for tonic into `out`, and that for madsim into `out/sim`.
fn grpc(builder: tonic_build::Builder, descriptors: &[u8], out: &Path) -> Result {
    // This builder takes descriptors only as a file, and then needs neither protoc nor the sources.
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, descriptors)?;
    let no_sources: [&str; 0] = [];
    let builder = builder.file_descriptor_set_path(&file).skip_protoc_run().out_dir(out);
    Ok(builder.compile_protos(&no_sources, &no_sources)?)
}

fn main() -> Result {
    for (directory, generate) in OUTPUTS {
        // An error in a protobuf file must leave the old code in place.
        generate(tempfile::tempdir()?.path())?;
        let out = Path::new(REPOSITORY).join(directory);
        if out.exists() {
            fs::remove_dir_all(&out)?;
        }
        fs::create_dir(&out)?;
        generate(&out)?;
        println!("wrote {directory}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn committed_code_matches_the_protobuf_files() {
        for (directory, generate) in OUTPUTS {
            let fresh = tempfile::tempdir().unwrap();
            generate(fresh.path()).unwrap();
            let committed = Path::new(REPOSITORY).join(directory);
            let diff = Command::new("diff").arg("-ru").arg(committed).arg(fresh.path()).status().unwrap();
            assert!(diff.success(), "{directory} is outdated; run `cargo run -p eraft-proto-generator`");
        }
    }
}
