//! Lua 5.1's patterns (reference manual, section 5.4.1), with a step limit.
//!
//! Lua's own matcher backtracks in C, where nothing can interrupt it: a short pattern can run for years. This one
//! backtracks in the same way, but counts its steps.
//!
//! An *item* is the part of a pattern that matches one byte: a literal, `.`, a class such as `%d`, or a set such as
//! `[a-z]`.

use std::ops::Range;

/// Lua's limit on captures.
const CAPTURES_MAX: usize = 32;

/// Comparing this many bytes of a back-reference costs one step.
const COMPARED_BYTES_PER_STEP: usize = 16;

/// The limit on nested backtracking points, which keeps the stack small.
const DEPTH_MAX: usize = 200;

/// Why matching stopped.
#[derive(Debug, PartialEq)]
pub(super) enum MatchError {
    Malformed(&'static str),
    OutOfSteps,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Capture {
    /// A capture that starts at this offset, and whose `)` has not been reached.
    Open(usize),
    Text(Range<usize>),
    /// The position capture `()`, as a 0-based offset.
    Position(usize),
}

/// Matches one pattern against one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) captures: Vec<Capture>,
    pub(super) steps_left: u64,
}

/// The end offset of a match, or `None` if the text does not match.
type MatchResult = Result<Option<usize>, MatchError>;

/// Whether `byte` is in the class `%letter`. An upper-case letter negates its class, and any other character stands for
/// itself.
fn is_in_class(letter: u8, byte: u8) -> bool {
    let is_in = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_in != letter.is_ascii_uppercase()
}

/// Whether `byte` matches one item: a byte, `.`, a class or a set.
fn accepts(item: &[u8], byte: u8) -> bool {
    let (is_negated, mut set) = match item {
        [b'.'] => return true,
        [b'%', letter] => return is_in_class(*letter, byte),
        [b'[', b'^', set @ .., _] => (true, set),
        [b'[', set @ .., _] => (false, set),
        _ => return item == [byte],
    };
    loop {
        let is_in;
        (is_in, set) = match set {
            [] => return is_negated,
            [b'%', letter, rest @ ..] => (is_in_class(*letter, byte), rest),
            [min, b'-', max, rest @ ..] => ((*min..=*max).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_in {
            return !is_negated;
        }
    }
}

/// Splits off the first item of a pattern that is not empty.
fn first_item(pattern: &[u8]) -> Result<(&[u8], &[u8]), MatchError> {
    let length = match pattern {
        [b'%'] => return Err(MatchError::Malformed("malformed pattern (ends with '%')")),
        [b'%', ..] => 2,
        [b'[', ..] => {
            // The first member of a set may be `]`.
            let mut offset = 1 + usize::from(pattern.get(1) == Some(&b'^'));
            loop {
                offset += 1 + usize::from(pattern.get(offset) == Some(&b'%'));
                match pattern.get(offset) {
                    Some(b']') => break offset + 1,
                    Some(_) => {}
                    None => return Err(MatchError::Malformed("malformed pattern (missing ']')")),
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], steps: u64) -> Self {
        Self { text, pattern, captures: Vec::new(), steps_left: steps }
    }

    /// Returns the end of the match that begins exactly at `start`, if there is one.
    pub(super) fn match_at(&mut self, start: usize) -> MatchResult {
        self.captures.clear();
        self.match_rest(start, self.pattern, 0)
    }

    fn spend(&mut self, steps: usize) -> Result<(), MatchError> {
        self.steps_left =
            self.steps_left.checked_sub(steps as u64).ok_or(MatchError::OutOfSteps)?;
        Ok(())
    }

    fn accepts_at(&mut self, item: &[u8], offset: usize) -> Result<bool, MatchError> {
        self.spend(item.len())?;
        Ok(self.text.get(offset).is_some_and(|byte| accepts(item, *byte)))
    }

    /// Matches `pattern`, the unmatched rest of the whole pattern, against the text from `offset` on. `depth` counts
    /// the backtracking points on the stack.
    fn match_rest(&mut self, mut offset: usize, mut pattern: &[u8], depth: usize) -> MatchResult {
        if depth > DEPTH_MAX {
            return Err(MatchError::Malformed("pattern too complex"));
        }
        loop {
            self.spend(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(offset)),
                [b'$'] => return Ok((offset == self.text.len()).then_some(offset)),
                [b'(', b')', rest @ ..] => {
                    return self.open_capture(Capture::Position(offset), offset, rest, depth);
                }
                [b'(', rest @ ..] => {
                    return self.open_capture(Capture::Open(offset), offset, rest, depth);
                }
                [b')', rest @ ..] => return self.close_capture(offset, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => {
                    (self.match_balanced(offset, *open, *close)?, rest)
                }
                [b'%', b'b', ..] => return Err(MatchError::Malformed("unbalanced pattern")),
                [b'%', b'f', set @ ..] if set.first() == Some(&b'[') => {
                    let (set, rest) = first_item(set)?;
                    self.spend(set.len())?;
                    // A frontier matches where the previous byte is not in the set and the next one is. The text's ends
                    // count as zero bytes.
                    let is_in_set = |offset: Option<usize>| {
                        accepts(
                            set,
                            offset.and_then(|offset| self.text.get(offset)).copied().unwrap_or(0),
                        )
                    };
                    let is_frontier = !is_in_set(offset.checked_sub(1)) && is_in_set(Some(offset));
                    (is_frontier.then_some(offset), rest)
                }
                [b'%', b'f', ..] => {
                    return Err(MatchError::Malformed("missing '[' after '%f' in pattern"));
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    (self.match_back_reference(offset, *digit)?, rest)
                }
                _ => match first_item(pattern)? {
                    (item, [b'-', rest @ ..]) => return self.match_lazy(offset, item, rest, depth),
                    (item, [b'?', rest @ ..]) => {
                        return self.match_greedy(offset, item, 0..=1, rest, depth);
                    }
                    (item, [b'*', rest @ ..]) => {
                        return self.match_greedy(offset, item, 0..=usize::MAX, rest, depth);
                    }
                    (item, [b'+', rest @ ..]) => {
                        return self.match_greedy(offset, item, 1..=usize::MAX, rest, depth);
                    }
                    (item, rest) => (self.accepts_at(item, offset)?.then_some(offset + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (offset, pattern) = (next, rest);
        }
    }

    /// Matches as many repetitions of `item` as `counts` allows, and then fewer, until the rest matches.
    fn match_greedy(
        &mut self,
        offset: usize,
        item: &[u8],
        counts: std::ops::RangeInclusive<usize>,
        rest: &[u8],
        depth: usize,
    ) -> MatchResult {
        let mut max = 0;
        while max < *counts.end() && self.accepts_at(item, offset + max)? {
            max += 1;
        }
        (*counts.start()..=max)
            .rev()
            .find_map(|count| self.match_rest(offset + count, rest, depth + 1).transpose())
            .transpose()
    }

    /// Matches as few repetitions of `item` as let the rest match.
    fn match_lazy(
        &mut self,
        mut offset: usize,
        item: &[u8],
        rest: &[u8],
        depth: usize,
    ) -> MatchResult {
        loop {
            let end = self.match_rest(offset, rest, depth + 1)?;
            if end.is_some() || !self.accepts_at(item, offset)? {
                return Ok(end);
            }
            offset += 1;
        }
    }

    /// Adds a capture and matches the rest. Removes the capture again if that fails.
    fn open_capture(
        &mut self,
        capture: Capture,
        offset: usize,
        rest: &[u8],
        depth: usize,
    ) -> MatchResult {
        if self.captures.len() == CAPTURES_MAX {
            return Err(MatchError::Malformed("too many captures"));
        }
        self.captures.push(capture);
        let end = self.match_rest(offset, rest, depth + 1)?;
        self.captures.pop_if(|_| end.is_none());
        Ok(end)
    }

    /// Ends the innermost open capture at `offset` and matches the rest. Reopens the capture if that fails.
    fn close_capture(&mut self, offset: usize, rest: &[u8], depth: usize) -> MatchResult {
        let as_open = |(index, capture): (usize, &Capture)| {
            if let Capture::Open(start) = capture { Some((index, *start)) } else { None }
        };
        let (index, start) = self
            .captures
            .iter()
            .enumerate()
            .rev()
            .find_map(as_open)
            .ok_or(MatchError::Malformed("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start..offset);
        let end = self.match_rest(offset, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    /// Matches `%b`: text between balanced `open` and `close` bytes.
    fn match_balanced(&mut self, start: usize, open: u8, close: u8) -> MatchResult {
        if self.text.get(start) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for offset in start + 1..self.text.len() {
            self.spend(1)?;
            level = if self.text[offset] == close {
                level - 1
            } else {
                level + usize::from(self.text[offset] == open)
            };
            if level == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    /// Matches a back-reference, `%1` to `%9`.
    fn match_back_reference(&mut self, offset: usize, digit: u8) -> MatchResult {
        match usize::from(digit)
            .checked_sub(b'1'.into())
            .and_then(|index| self.captures.get(index))
            .cloned()
        {
            Some(Capture::Text(range)) => {
                self.spend(range.len() / COMPARED_BYTES_PER_STEP)?;
                Ok(self.text[offset..]
                    .starts_with(&self.text[range.clone()])
                    .then_some(offset + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(MatchError::Malformed("invalid capture index")),
        }
    }
}
