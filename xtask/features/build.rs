//! Empty build script. Cargo applies the features of build dependencies only to packages that have one.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
