//! Random commands in strong mode. Replies without an order are compared sorted.

use super::{Told, beside_redis};
use crate::common::NodeProcess;
use crate::common::random_commands::commands;

/// Law: whatever is asked in whatever order, strong mode answers what Redis answers.
#[test]
fn strong_mode_means_what_redis_means() {
    let node = NodeProcess::start_with(
        "exact",
        &[],
        &["--consistency=strong", "--voters=1", "--durability=none"],
    );
    crate::await_strong(&node);
    let mut both = beside_redis(node);
    let rounds = std::env::var("QUORUMOR_TEST_ROUNDS").map_or(40, |it| it.parse().unwrap());
    for seed in 0..rounds {
        both("flushall");
        let mut story = Vec::new();
        for (template, together, words) in commands(seed) {
            story.push(words.join(" "));
            let (ours, theirs) = both(&words.join(" "));
            let order = |told: Told| match together {
                0 => told,
                by => told.sorted(by),
            };
            // A scan has the members one level down.
            let order = |told: Told| match (template.contains("scan "), told) {
                (true, Told::All(Some(all))) => {
                    Told::All(Some(all.into_iter().map(|it| it.sorted(together)).collect()))
                }
                (_, told) => order(told),
            };
            let (theirs, ours) = (order(theirs), order(ours));
            // Redis sums in long doubles, which have eleven bits more than there are here: from then on
            // the two stores differ in the last digits.
            if template.contains("incrbyfloat") && ours != theirs && ours.is_close_to(&theirs) {
                break;
            }
            // Among members of different scores Redis leaves open what comes of an order of names.
            if template.contains("lex") && ours != theirs {
                break;
            }
            // Redis counts keys whose time is over until it comes across them.
            if template == "dbsize" && ours < theirs {
                continue;
            }
            // What is to live so and so long began to live at two different instants.
            let second = if template.starts_with("pexpiretime") { 1_000 } else { 1 };
            if template.contains("expiretime") && ours.is_about_the_time_of(&theirs, second) {
                continue;
            }
            assert_eq!(
                ours,
                theirs,
                "ours, Redis'; seed {seed}, after\n{}",
                story[story.len().saturating_sub(60)..].join("\n")
            );
        }
    }
}
