//! Empty crate that makes Cargo choose the same dependency features for every build.
//!
//! Cargo unifies features only among the packages that a command selects. `cargo test -p hanse-state` would therefore
//! compile its dependencies again, with fewer features than `cargo test --workspace` used. `cargo xtask` adds this
//! package to every selection, so each dependency is compiled once. No other crate depends on it, and release builds
//! leave it out. `cargo xtask tidy` checks that its list of dependencies is complete.
