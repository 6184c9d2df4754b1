//! Compiles the part of the storage engine that LevelDB's C API cannot express.

fn main() {
    const SOURCE: &str = "src/leveldb/handle/env.cc";
    println!("cargo::rerun-if-changed={SOURCE}");
    // leveldb-sys installs its headers below this directory. A simulation build has no LevelDB.
    #[cfg(not(madsim))]
    if let Some(leveldb) = std::env::var_os("DEP_LEVELDB_ROOT") {
        cc::Build::new()
            .cpp(true)
            .std("c++11")
            // leveldb-sys chooses the C++ library.
            .cpp_link_stdlib(None)
            .include(std::path::Path::new(&leveldb).join("include"))
            .file(SOURCE)
            .compile("eraft_leveldb_env");
    }
}
