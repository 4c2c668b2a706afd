//! The node's script cache, and the `SCRIPT` commands.
//!
//! The cache is neither replicated nor stored. A call carries its script to the replicas, and a client that gets
//! `NOSCRIPT` from another node sends the source again, as it does after a restart of Redis.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::command::Command;
use super::door::Shared;
use super::parse::Arguments;
use super::reply::Replies;
use crate::lock::Mutex;
use crate::protocol::command::parse::{Call, Misread, Run};
use crate::protocol::command::script::{Invocation, Script, sha1_hex};

/// The most memory for scripts that came with `SCRIPT LOAD`, and as much again for those of `EVAL`.
const CACHE_BYTES_MAX: usize = 32 << 20;

const SHA_LENGTH: usize = 40;

const NOSCRIPT: Misread = Misread::Text("NOSCRIPT No matching script. Please use EVAL.");

/// Scripts by SHA-1. Those of `EVAL` have their own share, so generated ones cannot displace an application's.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    loaded: Mutex<Cache>,
    evaluated: Mutex<Cache>,
}

/// Drops the oldest scripts when it is full.
#[derive(Debug, Default)]
struct Cache {
    by_sha: BTreeMap<Vec<u8>, Arc<Script>>,
    by_age: VecDeque<Arc<Script>>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, script: &Arc<Script>) {
        if self.by_sha.insert(script.sha().into(), Arc::clone(script)).is_none() {
            self.bytes += script.bytes();
            self.by_age.push_back(Arc::clone(script));
        }
        while let Some(oldest) = self.by_age.pop_front_if(|_| self.bytes > CACHE_BYTES_MAX) {
            self.bytes -= oldest.bytes();
            self.by_sha.remove(oldest.sha().as_bytes());
        }
    }
}

impl Scripts {
    /// How many are cached.
    pub(super) fn count(&self) -> usize {
        let (loaded, evaluated) = (self.loaded.lock(), self.evaluated.lock());
        loaded.by_sha.len()
            + evaluated.by_sha.keys().filter(|sha| !loaded.by_sha.contains_key(*sha)).count()
    }

    fn get(&self, sha: &[u8]) -> Option<Arc<Script>> {
        let sha = sha.to_ascii_lowercase();
        [&self.loaded, &self.evaluated]
            .into_iter()
            .find_map(|cache| cache.lock().by_sha.get(&sha).cloned())
    }

    fn compile(&self, source: &[u8], cache: &Mutex<Cache>) -> Result<Arc<Script>, Misread> {
        let script = self
            .get(sha1_hex(source).as_bytes())
            .map_or_else(|| Script::compile(source).map(Arc::new), Ok)?;
        cache.lock().insert(&script);
        Ok(script)
    }
}

/// The script that a call runs, if it is `EVAL` or one of its relatives.
#[inline]
pub(super) fn named_by(
    shared: &Shared,
    call: Call<'_, '_>,
) -> Result<Option<Arc<Script>>, Misread> {
    let Some(Run::Eval { by_sha }) = call.command.run else { return Ok(None) };
    let (scripts, name) = (&shared.scripts, call.arguments.at(1));
    if by_sha && name.len() != SHA_LENGTH {
        return Err(NOSCRIPT);
    }
    Invocation::key_count(call.arguments)?;
    match by_sha {
        true => scripts.get(name).ok_or(NOSCRIPT).map(Some),
        false => scripts.compile(name, &scripts.evaluated).map(Some),
    }
}

/// Answers a subcommand of `SCRIPT`.
pub(super) fn answer(
    scripts: &Scripts,
    command: &Command,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    let rest = arguments.skip(2);
    let is_option =
        |word: &[u8]| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
    match command.own_name() {
        "load" => match scripts.compile(rest.at(0), &scripts.loaded) {
            Ok(script) => replies.bulk(script.sha()),
            Err(misread) => replies.error(misread.text(command.name)),
        },
        "exists" => {
            replies.array(rest.len());
            rest.iter().for_each(|sha| replies.integer(scripts.get(sha).is_some().into()));
        }
        "flush" if rest.len() <= 1 && rest.iter().all(is_option) => {
            [&scripts.loaded, &scripts.evaluated]
                .into_iter()
                .for_each(|cache| *cache.lock() = Cache::default());
            replies.ok();
        }
        "flush" => replies.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        _ => replies.error("NOTBUSY No scripts in execution right now."),
    }
}
