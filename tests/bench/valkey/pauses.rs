//! How long another client waits during a command on a large amount of data.

use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, System, milliseconds};
use crate::common::Reply;
use crate::table::{Column, Table};
use crate::{Settings, load};

/// How long the bystander goes on after the reply, to meet work that was put off.
const AFTERMATH: Duration = Duration::from_secs(1);

pub(crate) fn run(settings: &Settings) {
    let keys = settings.number("flushed", 500_000);
    let members = settings.number("members", 1_000_000);
    let fields = settings.number("fields", 200_000);
    let mut systems = settings.systems();
    systems.insert(1, System::Strong(&settings.binary));
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("runs", 3), |at, column| {
        let cluster = systems[at].start(3);
        cluster.lag_after(|server| load::strings(server, keys));
        time(&cluster, "FLUSHALL ASYNC", &format!("`FLUSHALL ASYNC` of {keys} keys"), column);
        drop(cluster);
        let cluster = systems[at].start(3);
        cluster.lag_after(|server| load::large_set(server, members));
        time(&cluster, "WATCH set", &format!("`WATCH` of {members} members"), column);
        time(&cluster, "SSCAN set 0", &format!("First `SSCAN` of {members} members"), column);
        time(&cluster, "UNLINK set", &format!("`UNLINK` of {members} members"), column);
        cluster.lag_after(|server| load::large_hash(server, fields));
        time(&cluster, "RENAME hash other", &format!("`RENAME` of {fields} fields"), column);
    });
    println!(
        "Three nodes in memory. Another client alternates SET and GET at the same node, which is \
         the primary if there is one, until {AFTERMATH:?} after the reply.\n"
    );
    table.print();
}

fn time(cluster: &Cluster, request: &str, name: &str, column: &mut Column) {
    let server = cluster.written();
    let (took, wait) = load::longest_wait(server, || {
        let start = Instant::now();
        let (reply, took) = (server.ask(request), start.elapsed());
        assert!(
            matches!(reply, Reply::Simple(_) | Reply::Integer(1) | Reply::List(_)),
            "{request}: {reply:?}"
        );
        thread::sleep(AFTERMATH);
        took
    });
    column.compare(&format!("{name}, longest wait, ms"), 1, milliseconds(wait));
    column.note(&format!("{name}, its own reply, ms"), 1, milliseconds(took));
}
