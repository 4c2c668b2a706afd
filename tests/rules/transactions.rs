//! A transaction never commits without the `WATCH` that was to guard it.

use crate::harness::Setup;

everywhere!(a_refused_watch_fails_its_exec_once);

/// Eventual mode refuses any `WATCH`, and strong mode one of too many keys.
fn a_refused_watch_fails_its_exec_once(setup: Setup) {
    let fleet = setup.start(1, &[]);
    let mut client = fleet.nodes[0].client();
    let watch = [vec!["WATCH"], vec!["n"; if setup.is_strong { 5_000 } else { 1 }]].concat();
    let mut increment_after = |requests: &[&[&str]]| {
        for request in requests.iter().chain(&[&["MULTI"][..], &["INCR", "n"]]) {
            client.ask(request);
        }
        client.ask(&["EXEC"]).text()
    };
    let error = increment_after(&[&watch]);
    assert!(error.starts_with("EXECABORT") && error.contains("safe to retry"), "{error}");
    assert_eq!(increment_after(&[]), "1");
    assert_eq!(increment_after(&[&watch, &["UNWATCH"]]), "2");
}
