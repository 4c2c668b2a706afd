//! Splits the cases of slow unit tests. `cargo test` runs the first eighth, and `tests/run` the rest.

use std::ops::Range;

/// This run's share of the seeds.
pub(crate) fn seeds(all: Range<u64>) -> Range<u64> {
    let thread = std::thread::current();
    let is_found = thread.name().is_some_and(|it| it == "main" || it.ends_with("_sampled"));
    assert!(is_found, "end the test's name in `_sampled`, by which `tests/run` finds it");
    let middle = all.start + (all.end - all.start).div_ceil(8);
    match std::env::var_os("QUORUMOR_TEST_REST") {
        None => all.start..middle,
        Some(_) => middle..all.end,
    }
}

/// This run's share of so many random cases.
pub(crate) fn cases(all: u64) -> proptest::test_runner::Config {
    proptest::test_runner::Config::with_cases(seeds(0..all).count() as u32)
}
