//! Configuration of this crate's fuzz tests.

use proptest::test_runner::Config;

/// Runs `default_cases` cases, unless `HANSE_FUZZ_CASES` overrides the number.
pub(crate) fn cases(default_cases: u32) -> Config {
    let from_env = std::env::var("HANSE_FUZZ_CASES").ok();
    Config::with_cases(from_env.map_or(default_cases, |n| n.parse().unwrap()))
}
