//! Tests of operations on a single node, in both modes.

use std::collections::BTreeMap;

use super::*;
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
use crate::protocol::store::Kind;

/// A store with a single writer, which executes one operation at a time.
struct SingleWriter {
    store: Store,
    /// The number of cells written so far. It serves as both the Lamport counter and the last sequence number.
    lamport: u64,
    mode: Mode,
}

impl SingleWriter {
    fn new(mode: Mode) -> Self {
        Self { store: Store::new(1), lamport: 0, mode }
    }

    /// Executes an operation at `wall` milliseconds since 1970, and merges its cells. The operation is first encoded
    /// and decoded, as in the log.
    fn execute_at<'a>(&mut self, wall: u64, operation: impl Into<Operation<'a>>) -> Answer {
        let moment = Moment { wall: WallTime(wall), seed: 7 };
        let bytes = operation.into().encode();
        let operation = Operation::decode(&bytes).unwrap();
        let executed = execute(&self.store, &operation, moment, self.mode, Origin(1));
        let first_seq = self.lamport + 1;
        self.lamport += executed.cells.len() as u64;
        let lamport = Lamport(self.lamport);
        let stamp = Stamp { epoch: Epoch(0), lamport, origin: Origin(1) };
        for (seq, cell) in (first_seq..).zip(executed.cells) {
            self.store.merge(stamp, seq, cell);
        }
        executed.answer
    }
}

fn get(key: &'static str) -> Operation<'static> {
    Operation::Text(Text::Get(key.into()))
}

fn incr(key: &'static str) -> Operation<'static> {
    Operation::Text(Text::Add { key: key.into(), by: 1 })
}

/// An expired key is invisible, and the next write recreates it without its old value or TTL.
#[test]
fn key_expires_without_a_write() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut node = SingleWriter::new(mode);
        assert_eq!(
            node.execute_at(0, Operation::set("k", "5", Expiry::Ends(Ends::At(100)))),
            Answer::Ok
        );
        assert_eq!(node.execute_at(50, incr("k")), Answer::Integer(6));
        assert_eq!(node.execute_at(99, get("k")), Answer::bulk("6"));
        assert_eq!(node.execute_at(100, get("k")), Answer::Nil);
        assert_eq!(
            node.execute_at(100, Operation::Keys(Keys::Delete(vec!["k".into()]))),
            Answer::Integer(0)
        );
        assert_eq!(node.execute_at(100, incr("k")), Answer::Integer(1));
        let ttl = Keys::TimeToLive { key: "k".into(), milliseconds: true };
        assert_eq!(node.execute_at(100, Operation::Keys(ttl)), Answer::Integer(-1));
    }
}

/// `MEMORY USAGE` excludes tombstones, because replicas collect them at different times.
#[test]
fn memory_usage_excludes_tombstones() {
    let mut node = SingleWriter::new(Mode::Strong);
    let add = |member: &'static str| Operation::Sets(Sets::Add("s".into(), vec![member.into()]));
    let memory = || Operation::Keys(Keys::Memory("s".into()));
    node.execute_at(0, add("a"));
    let before = node.execute_at(0, memory());
    node.execute_at(0, add("b"));
    assert_ne!(node.execute_at(0, memory()), before);
    node.execute_at(0, Operation::Sets(Sets::Remove("s".into(), vec!["b".into()])));
    assert_eq!(node.execute_at(0, memory()), before);
}

/// Each operation of a batch sees the earlier ones' writes, and the whole batch is one write.
#[test]
fn batch_reads_its_own_writes() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut node = SingleWriter::new(mode);
        let add = |members: &[&'static str]| {
            let members = members.iter().map(|member| Argument::from(*member)).collect();
            Operation::Sets(Sets::Add("s".into(), members))
        };
        node.execute_at(0, add(&["a"]));
        let operations = vec![
            Operation::set("k", "1", Expiry::None),
            incr("k"),
            add(&["b", "c"]),
            Operation::Sets(Sets::Remove("s".into(), vec!["a".into(), "b".into()])),
            Operation::Sets(Sets::Members("s".into())),
            Operation::Lists(Lists::Length("s".into())),
            Operation::Keys(Keys::Delete(vec!["k".into()])),
            incr("k"),
        ];
        let answer = node.execute_at(0, Operation::Batch { watched: Vec::new(), operations });
        let members = Answer::Set(vec![Answer::bulk("c")]);
        assert_eq!(
            answer,
            Answer::Array(vec![
                Answer::Ok,
                Answer::Integer(2),
                Answer::Integer(2),
                Answer::Integer(2),
                members.clone(),
                Refused::WrongKind.into(),
                Answer::Integer(1),
                Answer::Integer(1),
            ])
        );
        assert_eq!(node.execute_at(0, Operation::Sets(Sets::Members("s".into()))), members);
        assert_eq!(node.execute_at(0, get("k")), Answer::bulk("1"));
    }
}

/// Repeated insertions at the same spots keep the list in order, although they use up the gaps between positions, so
/// that some elements must be renumbered.
#[test]
fn repeated_insertions_keep_list_order() {
    let mut node = SingleWriter::new(Mode::Strong);
    let elements: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    let arguments = elements.iter().map(|element| Argument(element.as_bytes())).collect();
    node.execute_at(0, Operation::push("l".into(), arguments, End::Right));
    let mut expected = elements.clone();
    for round in 0..400usize {
        let (pivot, before) = ([7, 8, 7, 30][round % 4], round % 3 == 0);
        let pivot = pivot.to_string();
        let element = format!("new {round}");
        let (pivot_argument, element_argument) =
            (Argument(pivot.as_bytes()), Argument(element.as_bytes()));
        let key = "l".into();
        let insert =
            Lists::Insert { key, before, pivot: pivot_argument, element: element_argument };
        let pivot_index = expected.iter().position(|element| *element == pivot).unwrap();
        expected.insert(pivot_index + usize::from(!before), element.clone());
        assert_eq!(node.execute_at(0, Operation::Lists(insert)), Answer::count(expected.len()));
        let all = node.execute_at(0, Operation::Lists(Lists::Range("l".into(), 0, -1)));
        assert_eq!(all, Answer::bulks(&expected), "round {round}");
    }
    let trim = Operation::Lists(Lists::Trim("l".into(), 5, -7));
    assert_eq!(node.execute_at(0, trim), Answer::Ok);
    let kept = &expected[5..expected.len() - 6];
    let all = node.execute_at(0, Operation::Lists(Lists::Range("l".into(), 0, -1)));
    assert_eq!(all, Answer::bulks(kept));
    for (number, element) in kept.iter().enumerate() {
        let index = Lists::Index("l".into(), number as i64);
        assert_eq!(node.execute_at(0, Operation::Lists(index)), Answer::bulk(element));
        let index = Lists::Index("l".into(), number as i64 - kept.len() as i64);
        assert_eq!(node.execute_at(0, Operation::Lists(index)), Answer::bulk(element));
    }
}

/// Returns the operation that adds the field or member `name` to the hash, set or sorted set `k`.
fn add<'a>(kind: Kind, name: &'a str) -> Operation<'a> {
    let (key, name) = ("k".into(), Argument::from(name));
    match kind {
        Kind::Hash => Operation::Hash(Hash::Set(key, vec![(name, name)])),
        Kind::Set => Operation::Sets(Sets::Add(key, vec![name])),
        _ => Operation::zadd(key, name, 1.0),
    }
}

/// A scan pages through a large collection without duplicates. It returns every member that exists throughout, despite
/// concurrent additions and removals.
#[test]
fn scans_return_each_member_once() {
    let names: Vec<_> = (0..1_000).map(|number| number.to_string()).collect();
    for (kind, is_changing) in [Kind::Hash, Kind::Set, Kind::Sorted]
        .into_iter()
        .flat_map(|kind| [(kind, false), (kind, true)])
    {
        let mut node = SingleWriter::new(Mode::Eventual);
        for name in &names {
            node.execute_at(0, add(kind, name));
        }
        let (mut returned, mut cursor, mut pages) = (Vec::new(), 0, 0);
        loop {
            let (key, part) = ("k".into(), Part { cursor, count: 10, pattern: None });
            let answer = node.execute_at(
                0,
                match kind {
                    Kind::Hash => Operation::Hash(Hash::Scan(key, part)),
                    Kind::Set => Operation::Sets(Sets::Scan(key, part)),
                    _ => Operation::Sorted(Sorted::Scan(key, part)),
                },
            );
            let Answer::Array(answer) = answer else { panic!("{answer:?}") };
            let [Answer::Bulk(next), Answer::Array(page)] = &answer[..] else {
                panic!("{answer:?}")
            };
            // Except in a set, each name is followed by its value or score.
            let page_names = page.iter().step_by(if kind == Kind::Set { 1 } else { 2 });
            returned.extend(page_names.cloned());
            pages += 1;
            cursor = std::str::from_utf8(next).unwrap().parse().unwrap();
            if cursor == 0 {
                break;
            }
            if is_changing {
                node.execute_at(0, add(kind, &format!("new {pages}")));
                let (key, gone) = ("k".into(), vec![Argument::from(names[pages].as_str())]);
                node.execute_at(
                    0,
                    match kind {
                        Kind::Hash => Operation::Hash(Hash::Delete(key, gone)),
                        Kind::Set => Operation::Sets(Sets::Remove(key, gone)),
                        _ => Operation::Sorted(Sorted::Remove(key, gone)),
                    },
                );
            }
        }
        let distinct: std::collections::BTreeSet<_> =
            returned.iter().map(|name| format!("{name:?}")).collect();
        assert_eq!(distinct.len(), returned.len(), "{kind:?}: a member was returned twice");
        let never_removed = if is_changing { &names[pages..] } else { &names };
        assert!(
            never_removed.iter().all(|name| returned.contains(&Answer::bulk(name))),
            "{kind:?}"
        );
        assert!(is_changing || pages == 100, "{kind:?}: {pages} pages");
    }
}

/// Commands on the whole database see the keys that the batch has created, and not those that it has deleted.
#[test]
fn whole_database_commands_in_a_batch_see_its_writes() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut node = SingleWriter::new(mode);
        for key in ["a", "b"] {
            node.execute_at(0, Operation::set(key, "1", Expiry::None));
        }
        let all = || Operation::Keys(Keys::All { pattern: "*".into() });
        let scan = |cursor, count| {
            Operation::Keys(Keys::Scan { cursor, count, pattern: None, kind: None })
        };
        // Of the three keys, `a` comes last in scan order.
        let cursor_of_a = crate::protocol::store::scan::Position::of(b"a").cursor();
        let operations = vec![
            Operation::Keys(Keys::Size),
            Operation::Keys(Keys::Delete(vec!["a".into()])),
            Operation::set("b", "2", Expiry::None),
            Operation::set("c", "1", Expiry::None),
            Operation::Keys(Keys::Size),
            all(),
            scan(0, 1),
            scan(cursor_of_a, 1),
            Operation::Keys(Keys::Delete(vec!["b".into()])),
            Operation::Keys(Keys::Random),
            Operation::Keys(Keys::Flush),
            Operation::Keys(Keys::Size),
            Operation::Keys(Keys::Random),
            all(),
            Operation::set("d", "1", Expiry::None),
        ];
        let answer = node.execute_at(0, Operation::Batch { watched: Vec::new(), operations });
        let scanned = |next: &str, keys: &[&str]| {
            Answer::Array(vec![Answer::bulk(next), Answer::bulks(keys)])
        };
        let expected = vec![
            Answer::Integer(2),
            Answer::Integer(1),
            Answer::Ok,
            Answer::Ok,
            Answer::Integer(2),
            Answer::bulks(["b", "c"]),
            scanned(&cursor_of_a.to_string(), &["b", "c"]),
            scanned("0", &[]),
            Answer::Integer(1),
            Answer::bulk("c"),
            Answer::Ok,
            Answer::Integer(0),
            Answer::Nil,
            Answer::Array(Vec::new()),
            Answer::Ok,
        ];
        assert_eq!(answer, Answer::Array(expected));
        assert_eq!(node.execute_at(0, all()), Answer::bulks(["d"]));
        assert_eq!(node.execute_at(0, Operation::Keys(Keys::Size)), Answer::Integer(1));
    }
}

/// `RANDOMKEY` is uniform, even if most keys were deleted.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_key_is_uniform() {
    let mut node = SingleWriter::new(Mode::Eventual);
    let names: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    for name in &names {
        let (key, value) = (Argument(name.as_bytes()), "1".into());
        node.execute_at(0, Operation::Text(Text::SetMany(vec![(key, value)])));
    }
    let gone = names.iter().filter(|name| !name.ends_with("99"));
    node.execute_at(
        0,
        Operation::Keys(Keys::Delete(gone.map(|name| Argument(name.as_bytes())).collect())),
    );
    let mut times = BTreeMap::new();
    for seed in 0..5_000 {
        let moment = Moment { wall: WallTime(0), seed };
        let random = Operation::Keys(Keys::Random);
        let Answer::Bulk(key) = look(&node.store, &random, moment) else {
            panic!("there are keys")
        };
        *times.entry(key).or_insert(0) += 1;
    }
    // Ten keys are left, and each should be drawn about 500 times.
    assert_eq!(times.len(), 10);
    assert!(times.values().all(|times| (400..600).contains(times)), "{times:?}");
}

/// An operation whose answer would be too large has no effect, and neither does a batch that contains it.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn operation_with_an_oversized_answer_has_no_effect() {
    let mut node = SingleWriter::new(Mode::Strong);
    // An answer is limited to 256 MiB, so 33 copies of this value are too many.
    let value = vec![b'v'; 8 << 20];
    node.execute_at(
        0,
        Operation::Hash(Hash::Set("h".into(), vec![("f".into(), Argument(&value))])),
    );
    node.execute_at(0, Operation::push("l".into(), vec![Argument(&value); 33], End::Left));
    let too_much = Answer::Refused(Refused::TooMuch);
    let many = Hash::GetMany("h".into(), vec!["f".into(); 33]);
    assert_eq!(node.execute_at(0, Operation::Hash(many)), too_much);
    let random = Hash::Random { key: "h".into(), count: Some(-1_000_000), values: true };
    assert_eq!(node.execute_at(0, Operation::Hash(random)), too_much);
    let pop = || Operation::Lists(Lists::Pop { key: "l".into(), end: End::Left, count: Some(33) });
    assert_eq!(node.execute_at(0, pop()), too_much);
    let operations = vec![Operation::set("k", "1", Expiry::None), pop()];
    assert_eq!(node.execute_at(0, Operation::Batch { watched: Vec::new(), operations }), too_much);
    assert_eq!(node.execute_at(0, get("k")), Answer::Nil);
    assert_eq!(
        node.execute_at(0, Operation::Lists(Lists::Length("l".into()))),
        Answer::Integer(33)
    );
}

/// A scan's results differ between replicas, so their size never fails a batch. The rest of the batch executes, and
/// excess scans return their cursor unchanged.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn large_scans_do_not_fail_a_batch() {
    let mut node = SingleWriter::new(Mode::Strong);
    // With names of 60,000 bytes, one page has 60 MB. The scans of a batch have their own limit of 128 MiB, which the
    // third page exceeds, so the last three are empty.
    let names: Vec<String> = (0..1_000).map(|number| format!("{number:060000}")).collect();
    for names in names.chunks(100) {
        let pairs = names.iter().map(|name| (Argument(name.as_bytes()), "1".into())).collect();
        node.execute_at(0, Operation::Text(Text::SetMany(pairs)));
    }
    let scan =
        || Operation::Keys(Keys::Scan { cursor: 0, count: 1_000, pattern: None, kind: None });
    let mut operations = vec![Operation::set("k", "1", Expiry::None)];
    operations.extend((0..6).map(|_| scan()));
    let answer = node.execute_at(0, Operation::Batch { watched: Vec::new(), operations });
    let Answer::Array(answers) = answer else {
        panic!("the batch should return an array: {answer:?}")
    };
    let empty_page = Answer::Array(vec![Answer::bulk("0"), Answer::Array(Vec::new())]);
    assert_eq!(answers.iter().filter(|answer| **answer == empty_page).count(), 3);
    assert_eq!(node.execute_at(0, get("k")), Answer::bulk("1"));
}

/// Truncated input, trailing bytes and nested batches are decoding errors.
#[test]
fn invalid_encodings_are_rejected() {
    let bytes = Operation::set("k", "v", Expiry::Keep).encode();
    assert_eq!(Operation::decode(&bytes).unwrap(), Operation::set("k", "v", Expiry::Keep));
    for length in 0..bytes.len() {
        assert!(Operation::decode(&bytes[..length]).is_err(), "{length}");
    }
    let longer = [&bytes[..], b"x"].concat();
    assert!(matches!(Operation::decode(&longer), Err(DecodeError::Surplus)));
    let batch = |operations| Operation::Batch { watched: Vec::new(), operations };
    let nested = batch(vec![batch(Vec::new())]).encode();
    assert!(matches!(Operation::decode(&nested), Err(DecodeError::Batch)));
}

/// A plain `SET` decodes from its short form, and from the long form that long keys and older journals use.
#[test]
fn a_plain_set_has_a_short_form() {
    for (key_bytes, value) in [(0, ""), (1, "value"), (255, ""), (256, "value")] {
        let operation = Operation::set(&*"k".repeat(key_bytes).leak(), value, Expiry::None);
        let (bytes, long) = (operation.encode(), rmp_serde::to_vec(&operation).unwrap());
        assert_eq!(bytes.len() == 2 + key_bytes + value.len(), key_bytes < 256);
        assert_eq!(Operation::decode(&bytes).unwrap(), operation);
        assert_eq!(Operation::decode(&long).unwrap(), operation);
        assert!(Operation::decode(&bytes[..=key_bytes]).is_err());
    }
}

/// Two stores receive the same keys in different orders, and each page of one `SCAN` is read from a random one of them.
/// A cursor from one must be valid at the other.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_scan_that_alternates_between_stores_returns_each_lasting_key_once() {
    let mut rng = fastrand::Rng::with_seed(7);
    // Each store gets `lasting + deleted` keys, of which the last `deleted` are deleted before the scan.
    for (lasting, deleted) in [(0, 3_000), (5, 3_000), (700, 0), (20_000, 500)] {
        let mut names: Vec<_> = (0..lasting + deleted).map(|number| format!("k{number}")).collect();
        let mut expected: Vec<_> =
            names[..lasting].iter().map(|name| name.clone().into_bytes()).collect();
        let to_delete = names[lasting..].to_vec();
        let mut stores = [(); 2].map(|()| {
            let mut node = SingleWriter::new(Mode::Eventual);
            rng.shuffle(&mut names);
            for name in &names {
                node.execute_at(0, Operation::set(name.as_str(), "1", Expiry::None));
            }
            node.execute_at(
                0,
                Operation::Keys(Keys::Delete(
                    to_delete.iter().map(|name| name.as_str().into()).collect(),
                )),
            );
            node
        });
        let (mut cursor, mut found) = (0, Vec::new());
        loop {
            let scan = Keys::Scan { cursor, count: rng.u64(1..40), pattern: None, kind: None };
            let Answer::Array(page) = stores[rng.usize(..2)].execute_at(0, Operation::Keys(scan))
            else {
                panic!("no page");
            };
            let [Answer::Bulk(next), Answer::Array(keys)] = &page[..] else { panic!("{page:?}") };
            found.extend(keys.iter().map(|key| match key {
                Answer::Bulk(key) => key.clone(),
                other => panic!("{other:?} is no key"),
            }));
            cursor = str::from_utf8(next).unwrap().parse().unwrap();
            if cursor == 0 {
                break;
            }
        }
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }
}
