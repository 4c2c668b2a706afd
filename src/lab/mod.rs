//! Experiments, statistics and tables.
//!
//! The question that the lab answers is: *a write was acknowledged here; when did everybody have
//! it, and what did that cost?* It answers it the same way for every strategy, kind of link and
//! cluster size, over real QUIC links or in virtual time.
//!
//! An experiment goes through these files, in this order:
//!
//! 1. [`config`] and `axes`: what is compared, and the command that says it; `point`: one experiment;
//! 2. [`workload`]: all writes of a run, decided before it begins, from a seed;
//! 3. `driver` and `clients`: the run itself, on a `testbed` of real ([`cluster`]) or [`simulated`] nodes;
//!    [`record`]: what happened to each write, and how the run is judged;
//! 4. [`statistics`]: percentiles that do not forget what never finished, and spread over runs;
//! 5. [`theory`]: what epidemics are known to need, beside what was measured;
//! 6. [`result`]: the numbers, as JSON holds them; `row` and `caveats`: the runs of a configuration, summed up;
//! 7. [`threshold`] and [`baseline`]: when a comparison fails, and what changed since the last;
//! 8. [`report`]: the wide table, JSON and CSV; `brief`: the terminal table; `question` and `sentence`: the answers; `html`: the charts.
//!
//! [`parallel`] runs many simulations at once. `layouts` compares replicated and partitioned clusters, with
//! [`placement`] and [`availability`].
//!
//! What must stay true: definitions are written once ([`report::DEFINITIONS`]) and stand under every
//! table; the load of a run follows from its parameters and seed alone; a write is never dropped
//! from the statistics because it was slow.
//!
//! `attached` measures peers that already run on a LAN, where there is no common clock, `outside` other stores,
//! and `program` nodes that the user wrote.

pub(crate) mod attached;
pub mod availability;
pub(crate) mod axes;
pub mod baseline;
pub(crate) mod brief;
mod caveats;
mod clients;
pub mod cluster;
pub mod config;
mod csv;
mod driver;
mod error;
pub(crate) mod export;
mod finding;
mod format;
pub(crate) mod html;
mod inversions;
pub(crate) mod layouts;
mod measures;
mod metric;
mod notes;
pub(crate) mod outages;
pub(crate) mod outside;
pub mod parallel;
pub mod placement;
mod plots;
pub(crate) mod point;
pub(crate) mod program;
mod question;
pub(crate) mod ratios;
pub mod record;
pub mod report;
pub mod result;
pub(crate) mod row;
pub(crate) mod run;
mod saturation;
pub(crate) mod saved;
mod sentence;
pub mod simulated;
pub(crate) mod staleness;
pub mod statistics;
mod sweep;
mod table;
mod testbed;
pub mod theory;
pub mod threshold;
pub mod workload;
