//! Generates the messages in `proto/`, their gRPC clients and their JSON form.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let protos = ["proto/internal.proto", "proto/kv.proto", "proto/rpc.proto"];
    let descriptors = protox::compile(protos, ["proto"])?.encode_to_vec();
    let path = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(&path, &descriptors)?;
    tonic_build::configure()
        .build_server(false)
        .bytes(["."])
        .file_descriptor_set_path(&path)
        .skip_protoc_run()
        .compile_protos(&protos, &["proto"])?;
    pbjson_build::Builder::new()
        .register_descriptors(&descriptors)?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .ignore_unknown_enum_variants()
        .build(&[".etcdserverpb", ".mvccpb"])?;
    Ok(())
}
