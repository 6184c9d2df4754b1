//! Compiles `proto/` with protox (no protoc needed) and generates messages and services.

use prost::Message as _;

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

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let protos = [
        "proto/raft.proto",
        "proto/kv.proto",
        "proto/ctrler.proto",
        "proto/shardkv.proto",
        "proto/txn.proto",
        "proto/admin.proto",
        "proto/backup.proto",
        "proto/api.proto",
    ];
    let descriptors = protox::compile(protos, ["proto"])?;
    let path = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(&path, descriptors.encode_to_vec())?;
    std::fs::write(
        path.with_file_name("api.bin"),
        protox::compile(["proto/api.proto"], ["proto"])?.encode_to_vec(),
    )?;
    HASHED
        .iter()
        .fold(tonic_build::configure(), |builder, name| builder.type_attribute(name, "#[derive(Eq, Hash)]"))
        .bytes(["."])
        .boxed(".eraft.kv.v1.Mutation.operation.write")
        .boxed(".eraft.kv.v1.Mutation.operation.step")
        .boxed(".eraft.kv.v1.Command.operation.step")
        .boxed(".eraft.kv.v1.Request.operation.step")
        .boxed(".eraft.kv.v1.MutationResult.result.step")
        .boxed(".eraft.shardkv.v1.Chunk.live")
        .file_descriptor_set_path(&path)
        .skip_protoc_run()
        .compile_protos(&protos, &["proto"])?;
    Ok(())
}
