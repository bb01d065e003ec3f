//! Compiles the `.proto` files with `protox`, a pure Rust compiler, so that the build does not need `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    reject_unoptimized_rocksdb();

    let files = [
        "proto/mvcc.proto",
        "proto/etcd.proto",
        "proto/command.proto",
        "proto/health.proto",
        "proto/lock.proto",
        "proto/election.proto",
        "proto/backup.proto",
    ];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }

    let descriptors = protox::compile(files, ["proto"])?;
    // These are large and rare, and would enlarge every command and outcome.
    tonic_prost_build::configure()
        .boxed(".hanse.state.v1.Command.op.change_space")
        .boxed(".hanse.state.v1.Outcome.result.space")
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Stops a plain `cargo build --release` from linking the dev profile's library, which `.cargo/local.toml` names.
fn reject_unoptimized_rocksdb() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("PROFILE") == "release" && variable("ROCKSDB_LIB_DIR").ends_with("-O0/lib") {
        println!("cargo::error=this build would link an unoptimized RocksDB; use `cargo xtask build --release`");
    }
}
