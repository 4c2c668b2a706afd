//! Random histories. `QUORUMOR_TEST_SEEDS` sets their number, and `QUORUMOR_TEST_SEED` the first.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "chooses and reports seeds"
)]

use std::time::Duration;

use super::lan_tests::{Conditions, DAYS, Lan, OFFICE, SECOND, SERVERS, WEEKS};
use crate::protocol::clock::Clock;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::operation::Mode;
use crate::sim::plan::Act;

const SEEDS_DEFAULT: u64 = 40;
const STEPS: usize = 70;

/// A command on one of a few keys of each type. `value` is unique.
fn command(rng: &mut fastrand::Rng, value: usize) -> String {
    let (key, name) = (rng.u8(..3), rng.u8(..3));
    match rng.u8(..24) {
        0..3 => format!("SET string{key}{name} v{value}"),
        3..5 => format!("DEL string{key}{name}"),
        5..9 => format!("INCRBY counter{key} {}", rng.u8(1..10)),
        9 => format!("INCRBY reset{key} {}", rng.u8(1..10)),
        10 => {
            [format!("SET reset{key} {value}00"), format!("DEL reset{key}")][rng.usize(..2)].clone()
        }
        11..13 => format!("HSET hash{key} f{name} v{value}"),
        13 => format!("HDEL hash{key} f{name}"),
        14..16 => format!("SADD set{key} m{name}"),
        16 => format!("SREM set{key} m{name}"),
        17 => format!("{}PUSH list{key} v{value}", ["L", "R"][rng.usize(..2)]),
        18 => format!("ZADD sorted{key} {value} m{name}"),
        19 => format!("ZREM sorted{key} m{name}"),
        20 => format!("DEL {}{key}", ["hash", "set", "list", "sorted"][rng.usize(..4)]),
        21 => format!("HSET brief{key} f{name} v{value}"),
        22 => format!("PEXPIRE brief{key} {}", rng.u32(1_000..40_000)),
        _ => format!("PERSIST brief{key}"),
    }
}

fn history(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let conditions = Conditions {
        seed,
        laptops: 2,
        clock: [Clock::Lamport, Clock::Hybrid][rng.usize(..2)],
        backlog: [None, None, Some(0), Some(0), Some(1_000), Some(4_000)][rng.usize(..6)],
        layout: (rng.u8(..5) == 0).then(|| Layout::new(2, 3).unwrap()),
        chunk_bytes: [200, 1 << 18][rng.usize(..2)],
    };
    let (switches, splits) = (rng.u8(..3) == 0, rng.u8(..4) == 0 && conditions.layout.is_none());
    let (mut lan, nodes) = (Lan::new(conditions), SERVERS + conditions.laptops);
    let (mut backup, mut may_seed) = (None, conditions.layout.is_none() && !switches);
    let mut copied = None;
    for step in 0..STEPS {
        let (node, laptop) = (rng.usize(..nodes), rng.usize(SERVERS..nodes));
        match rng.u8(..40) {
            0..20 => {
                let node = if rng.bool() { node } else { laptop };
                for turn in 0..rng.usize(1..4) {
                    lan.run(node, &command(&mut rng, 10 * step + turn));
                }
            }
            20..25 => lan.carry(&[laptop], rng.u8(..3)),
            25 | 26 => lan.restart(node),
            27..30 => lan.pass(SECOND * rng.u32(..4)),
            30..33 => lan.pass(DAYS),
            33 => lan.pass(WEEKS),
            34 if lan.places[laptop] != OFFICE => {
                let place = lan.places[laptop];
                lan.carry(&[laptop], OFFICE);
                lan.pass(Duration::from_millis(rng.u64(..700)));
                lan.carry(&[laptop], place);
                if rng.bool() {
                    lan.restart(laptop);
                }
            }
            35 | 36 if switches => {
                lan.switch(if lan.mode == Mode::Strong { Mode::Eventual } else { Mode::Strong });
            }
            37 if splits && lan.places[laptop] != OFFICE => {
                lan.pass(2 * SECOND);
                lan.retire_others(laptop);
            }
            38 if may_seed => match backup.take() {
                None => backup = Some(lan.back_up(node)),
                Some(backup) => {
                    lan.seed(&backup);
                    may_seed = false;
                }
            },
            39 if conditions.layout.is_none() => match copied.take() {
                None if lan.orphans() == 0 => {
                    lan.act(Act::Copy(laptop));
                    copied = Some(laptop);
                }
                None => {}
                // The copy goes back once the others have all that it lacks. It is past every backlog.
                Some(laptop) => {
                    lan.meet();
                    if lan.orphans() == 0 {
                        lan.tolerance.has_forgotten = true;
                        [Act::End, Act::BringBack, Act::Restart]
                            .into_iter()
                            .for_each(|act| lan.act(act(laptop)));
                    }
                }
            },
            _ => {}
        }
    }
    lan.meet();
    // What was joined must last through a fold and a restart.
    lan.pass(DAYS);
    (0..nodes).for_each(|node| lan.restart(node));
    lan.meet();
}

/// Two left-out laptops hold the same writes, and one of them has gone on from there.
#[test]
fn histories_with_shared_offline_writes_match_the_reference() {
    [2_000_126, 2_001_285, 2_001_645, 2_002_586, 2_002_793].into_iter().for_each(history);
}

#[test]
fn random_histories_match_the_reference() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let first = number("QUORUMOR_TEST_SEED").unwrap_or(1);
    let seeds = first..first + number("QUORUMOR_TEST_SEEDS").unwrap_or(SEEDS_DEFAULT);
    let failed: Vec<_> =
        seeds.filter(|seed| std::panic::catch_unwind(|| history(*seed)).is_err()).collect();
    assert!(
        failed.is_empty(),
        "replay each of {failed:?} with QUORUMOR_TEST_SEEDS=1 QUORUMOR_TEST_SEED="
    );
}
