//! Checks that the compiled RocksDB fits this version of the program. `.ci/rocksdb` compiles it
//! once per machine, for the version in the lock file. After a change of the version, or if the
//! library was removed, a build with cargo alone fails here with a clear message. Without this
//! check the linker would give an unclear error or use the old library.

use std::path::Path;

fn main() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-changed=../Cargo.lock");
    let Ok(directory) = std::env::var("ROCKSDB_LIB_DIR") else {
        return;
    };

    let lock = std::fs::read_to_string("../Cargo.lock").unwrap_or_default();
    let version = lock
        .split("name = \"librocksdb-sys\"\nversion = \"")
        .nth(1)
        .and_then(|rest| rest.split('"').next());
    let name = Path::new(&directory)
        .file_name()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default();

    let is_from_ci_script = name.starts_with("librocksdb-sys-");
    let matches_version =
        version.is_some_and(|version| name.starts_with(&format!("librocksdb-sys-{version}-")));
    assert!(
        !is_from_ci_script
            || (matches_version && Path::new(&directory).join("librocksdb.a").exists()),
        "{directory} does not hold the RocksDB of this version: run .ci/rocksdb, or remove \
         .cargo/rocksdb.toml"
    );
}
