//! Runs the Playwright suite in `tests/browser` against the built binary.

use crate::common::PROGRAM;
use crate::common::needs::{installed, require, tool};

#[test]
fn the_pages_work_in_chromium() {
    require("chromium-headless-shell");
    let mut playwright = tool("node");
    playwright.arg(installed("tests/browser/node_modules/@playwright/test/cli.js")).arg("test");
    playwright.current_dir(installed("tests/browser")).env("QUORUMOR_BIN", PROGRAM);
    let output = playwright.env("FORCE_COLOR", "0").output().unwrap();
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // On one line and first, because `tests/full` repeats the start of each panic.
    let first: Vec<_> =
        report.split("\n  1) ").nth(1).unwrap_or_default().split_whitespace().take(80).collect();
    assert!(output.status.success(), "{}\n{report}", first.join(" "));
    // Playwright also succeeds if it skips tests. Its summary has lines such as `20 passed (2.1m)`.
    let counts = |outcome| report.lines().any(|it| it.split_whitespace().nth(1) == Some(outcome));
    assert!(counts("passed") && !counts("skipped"), "{report}");
}
