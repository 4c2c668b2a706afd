//! Chooses the figure by which the values of a list are compared, and the words for it.

use crate::lab::summary::criteria::{
    AVAILABLE, CATCH_UP, EVERYWHERE, LONGEST_WAIT, MISSED, Metric, OLDER_WON, READER, ROUNDS,
    STALE, TAIL, TO_ALL,
};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;

pub(super) struct Claim {
    pub(super) metric: Metric,
    /// Names the figure if there is no winner.
    pub(super) noun: &'static str,
    /// Subject, verb and comparative. The ratio goes before the comparative.
    pub(super) words: [&'static str; 3],
}

const SERVED: Claim = Claim {
    metric: AVAILABLE,
    noun: "the share of clients served within 1 s",
    words: ["the cluster", "served", "more clients within 1 s"],
};
const DELIVERED: Claim = Claim {
    metric: EVERYWHERE,
    noun: "the share of writes that reached all nodes",
    words: ["the cluster", "delivered", "more writes to all nodes"],
};
const CAUGHT_UP: Claim = Claim {
    metric: CATCH_UP,
    noun: "the time to catch up",
    words: ["the node", "caught up", "sooner"],
};
const ORDERED: Claim = Claim {
    metric: OLDER_WON,
    noun: "the share of overwrites lost to older writes",
    words: ["the cluster", "lost", "fewer overwrites to older writes"],
};
const TOLD: Claim = Claim {
    metric: MISSED,
    noun: "the share of nodes that a rumor missed",
    words: ["rumors", "missed", "fewer nodes"],
};
const ANSWERED: Claim = Claim {
    metric: LONGEST_WAIT,
    noun: "a writer's longest wait",
    words: ["the cluster", "answered its slowest write", "sooner"],
};
const FRESH: Claim = Claim {
    metric: STALE,
    noun: "the share of stale reads",
    words: ["the cluster", "had", "fewer stale reads"],
};
const READ: Claim = Claim {
    metric: READER,
    noun: "a reader's wait",
    words: ["the cluster", "answered reads", "sooner"],
};
const REACHED_AT_P99: Claim = Claim {
    metric: TAIL,
    noun: "the p99 time to reach all nodes",
    words: ["writes", "reached all nodes", "sooner at p99"],
};
const REACHED_IN_ROUNDS: Claim = Claim {
    metric: ROUNDS,
    noun: "the number of rounds to reach all nodes",
    words: ["writes", "reached all nodes in", "fewer rounds"],
};
const REACHED: Claim = Claim {
    metric: TO_ALL,
    noun: "the time to reach all nodes",
    words: ["writes", "reached all nodes", "sooner"],
};

impl Claim {
    /// The first that applies to `rows` and tells them apart. Work left undone comes first, so it never wins.
    pub(super) fn of(list: List, rows: &[&Row]) -> Self {
        if rows.iter().any(|row| row.refused() > 0) {
            return SERVED;
        }
        let conditions = || rows.iter().map(|row| &row.totals.conditions);
        let has_joiners = conditions().all(|it| it.joiner.is_some());
        let candidates = [
            (true, SERVED),
            (true, DELIVERED),
            (has_joiners, CAUGHT_UP),
            (list == List::Clock, ORDERED),
            (conditions().all(|it| it.rumor.is_some()), TOLD),
            (conditions().any(|it| it.faults.is_some()), ANSWERED),
            (list == List::Mode && conditions().any(|it| it.guarantee.is_some()), FRESH),
            (list == List::Number(Swept::Loss), REACHED_AT_P99),
            (conditions().all(|it| it.classic), REACHED_IN_ROUNDS),
        ];
        let decides = |metric: Metric| {
            rows.iter().all(|row| metric.value(row).is_some())
                && (rows.len() == 1 && metric.value(rows[0]) != Some(100.0)
                    || rows.iter().any(|row| metric.figure(row) != metric.figure(rows[0])))
        };
        let usual = if has_joiners {
            CAUGHT_UP
        } else if rows.iter().all(|row| row.summary.writes == 0) {
            READ
        } else {
            REACHED
        };
        candidates.into_iter().find(|it| it.0 && decides(it.1.metric)).map_or(usual, |it| it.1)
    }

    pub(super) fn is_about(&self, metric: Metric) -> bool {
        self.metric.title == metric.title
    }
}
