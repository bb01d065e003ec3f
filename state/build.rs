//! Compiles the `.proto` files with `protox`, a pure Rust compiler, so that the build does not need `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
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
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
