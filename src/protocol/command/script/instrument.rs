//! Rewrites a Lua source so that its operators report to the [meter](super::meter) and are [portable](super::portable),
//! and estimates the compiler's work.
//!
//! Every replica must get the same result from a script, and charge it the same work. Counting instructions misses the
//! *hidden work* inside a single one, such as comparing two long strings, so the meter measures that. Lua has no hooks
//! for operators. The rewriter therefore inserts calls of functions, called *guards*, which the sandbox defines under
//! the prefix `__quorumor_`.
//!
//! A script first runs in the meter's *estimated* pass, which has few guards and assumes the worst for each
//! instruction. If that estimate gets too high, the script restarts in the *exact* pass, which has all guards.
//!
//! | Source | Becomes | The guard | In which pass |
//! |---|---|---|---|
//! | `a .. b` | `made(text(a) .. text(b))` | `made` reports the new string; `text` drops a NaN's sign | Both |
//! | `a % b`, `a ^ b` | `(mod(a, b))`, `(pow(a, b))` | Computes the same result on every platform | Both |
//! | `...` | `many(...)` | Charges for a long list of values | Both |
//! | `t.a[key(k)]` | `t.a[key(k, t, 'a')]` | `key`, inserted by `source::prepare`, now also samples the table | Both, from wire level 23 |
//! | `a + b`, `a < b` | `operand(a) + operand(b)`, `operand(a) < b` | Charges for converting or comparing a long string | Exact |
//! | `t[k]` | `t[index(k)]` | Charges for the key's hash collisions | Exact |
//! | `#t` | `#sized(t)` | Supplies the length of a lazy list | Exact |
//!
//! A *lazy list* is a table whose elements are created only when they are read (`lazy.rs`). The guard `key` refuses
//! keys that would make replicas differ. If it gets the table too, it *samples* it: after some of the assignments, it
//! checks whether Lua has rehashed the table, and charges for that (`tables.lua`).
//!
//! The rewriter is a recursive-descent reader that finds expressions without parsing statements, and accepts any input.
//! It records its edits by token position, and `output` applies them. Line numbers stay the same.

use std::ops::Range;

use super::chains::{Numbers, Strings};
use super::meter::operand_work;
use super::source::{KEY_GUARD, next_token};

/// The nesting depth at which the rewriter stops recursing. Lua itself refuses sources that nest more than 200 levels.
const DEPTH_MAX: usize = 220;

/// The most parts of a path to a table that the guard `key` accepts (`tables.lua`): a variable and two keys, as in
/// `t.a.b`.
const PATH_PARTS_MAX: usize = 3;

/// A rewritten source.
pub(super) struct Instrumented {
    pub(super) source: Vec<u8>,
    pub(super) cost: Cost,
}

/// The cost of a source, apart from executing its instructions.
#[derive(Clone, Copy, Default)]
pub(super) struct Cost {
    /// The compiler's work beyond reading the source. One part is hash collisions among constants. The other is
    /// quadratic in the number of `and`, `or`, `elseif` and `break`: Lua keeps their pending jumps in linked lists, and
    /// walks to the end of a list to append one. So appending the nth jump costs n.
    pub(super) compile_work: u64,
    /// The most hidden work that one of the source's constants can cause in a single instruction.
    pub(super) hidden_work_max: u64,
}

/// Reads a source's tokens once, and collects the edits.
struct Rewriter<'a> {
    source: &'a [u8],
    /// The byte range of each token, without whitespace and comments.
    tokens: Vec<Range<usize>>,
    /// The position of the next token to read.
    cursor: usize,
    depth: usize,
    is_exact: bool,
    samples_tables: bool,
    /// Extra arguments for key guards, each with the token position of the guard's closing parenthesis.
    key_guard_arguments: Vec<(usize, String)>,
    /// The token ranges to wrap in parentheses, each with its opening text. Inner ranges come first.
    wraps: Vec<(Range<usize>, String)>,
    /// The positions of the operators that become commas.
    operators_to_commas: Vec<usize>,
    /// The number of `break` statements so far.
    break_count: u64,
    cost: Cost,
}

/// Rewrites `source` for the exact pass if `is_exact`, and otherwise for the estimated pass. With `samples_tables`, key
/// guards also get the table that is stored into.
pub(super) fn instrument(source: &[u8], is_exact: bool, samples_tables: bool) -> Instrumented {
    let (tokens, wraps, cost) = (tokenize(source), Vec::new(), Cost::default());
    let mut rewriter = Rewriter {
        source,
        tokens,
        cursor: 0,
        depth: 0,
        is_exact,
        samples_tables,
        key_guard_arguments: Vec::new(),
        wraps,
        operators_to_commas: Vec::new(),
        break_count: 0,
        cost,
    };
    rewriter.measure_constants();
    while rewriter.cursor < rewriter.tokens.len() {
        rewriter.read_block();
    }
    Instrumented { source: rewriter.output(), cost: rewriter.cost }
}

/// Returns the byte range of each token. `next_token` recognizes only strings and comments, so this adds numbers, names
/// and the operators of several bytes.
fn tokenize(source: &[u8]) -> Vec<Range<usize>> {
    let is_identifier_byte = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    let (mut tokens, mut offset) = (Vec::new(), 0);
    while offset < source.len() {
        let rest = &source[offset..];
        let (token, is_blank) = next_token(rest);
        let length = match rest {
            _ if is_number(rest) => {
                let mut end =
                    rest.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
                if let [b'e' | b'E', b'+' | b'-', ..] = rest[end..] {
                    end += 2;
                }
                end + rest[end..].iter().take_while(is_identifier_byte).count()
            }
            [b'.', b'.', b'.', ..] => 3,
            [b'.', b'.', ..] | [b'<' | b'>' | b'=' | b'~', b'=', ..] => 2,
            _ => token.len().max(rest.iter().take_while(is_identifier_byte).count()),
        };
        tokens.extend((!is_blank).then_some(offset..offset + length));
        offset += length;
    }
    tokens
}

fn is_number(token: &[u8]) -> bool {
    matches!(token, [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..])
}

fn is_string(token: &[u8]) -> bool {
    // A `[` token of more than one byte is a long string, such as `[[text]]`.
    matches!(token, [b'"' | b'\'', ..] | [b'[', _, ..])
}

fn is_name(token: &[u8]) -> bool {
    const KEYWORDS: [&str; 21] = [
        "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in",
        "local", "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
    ];
    matches!(token, [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..])
        && KEYWORDS.binary_search_by(|keyword| keyword.as_bytes().cmp(token)).is_err()
}

fn is_arithmetic(token: &[u8]) -> bool {
    matches!(token, b"+" | b"-" | b"*" | b"/" | b"%" | b"^")
}

impl<'a> Rewriter<'a> {
    /// Returns the token at a position, or an empty slice past the end.
    fn token(&self, position: usize) -> &'a [u8] {
        self.tokens.get(position).map_or(&[], |range| &self.source[range.clone()])
    }

    fn peek(&self) -> &'a [u8] {
        self.token(self.cursor)
    }

    /// Wraps a range of tokens in a call of `guard`.
    fn wrap_in_guard(&mut self, tokens: Range<usize>, guard: &str) {
        self.enclose(tokens, format!(" __quorumor_{guard}("));
    }

    /// Puts `opening` before a range of tokens, and `)` after it.
    fn enclose(&mut self, tokens: Range<usize>, opening: String) {
        if !tokens.is_empty() && tokens.end <= self.tokens.len() {
            self.wraps.push((tokens, opening));
        }
    }

    /// Turns the binary operation from `start` to the current token into a call of `guard`, by replacing the token
    /// `operator` with a comma. The call gets extra parentheses. Otherwise `return a % b` would become a tail call, and
    /// an error in it would lose its line number.
    fn rewrite_as_call(&mut self, start: usize, operator: usize, guard: &str) {
        self.operators_to_commas.push(operator);
        self.wrap_in_guard(start..self.cursor, guard);
        self.enclose(start..self.cursor, "(".to_owned());
    }

    /// Guards the operand of `..` from `start` to the current token, so that a NaN prints without a sign, which differs
    /// between platforms. A literal needs no guard.
    ///
    /// A variable `x` becomes `(x~=x and 'nan' or x)` instead of a call, so that Lua's error message can still name `x`
    /// if it cannot be concatenated.
    fn guard_concat_operand(&mut self, start: usize) {
        match self.token(start) {
            name if self.cursor == start + 1 && is_name(name) => {
                let name = String::from_utf8_lossy(name);
                self.enclose(start..self.cursor, format!("({name}~={name} and'nan'or "));
            }
            token if self.cursor == start + 1 && token != b"..." => {}
            _ => self.wrap_in_guard(start..self.cursor, "text"),
        }
    }

    /// Adds the hash collisions among the source's numbers, strings and names to the compiler's cost, and records the
    /// most work that one of them can hide in an instruction.
    fn measure_constants(&mut self) {
        let (mut strings, mut numbers) = (Strings::default(), Numbers::default());
        for token in self.tokens.iter().map(|range| &self.source[range.clone()]) {
            if is_number(token) {
                let number = str::from_utf8(token).ok().and_then(|text| text.parse().ok());
                let work = number.map_or(0, |number| numbers.add(number).work);
                self.cost.compile_work += work;
            } else if is_string(token) || is_name(token) {
                let quote_length = match token {
                    [b'[', rest @ ..] => 2 + rest.iter().take_while(|byte| **byte == b'=').count(),
                    _ => usize::from(is_string(token)),
                };
                let text = token
                    .get(quote_length..token.len().saturating_sub(quote_length))
                    .unwrap_or_default();
                self.cost.compile_work += strings.add(text).work;
                // `text` is the literal as written, with its escapes undecoded. Any escape may stand for a zero byte,
                // for which `operand_work` charges 2, so add that for each backslash.
                let work = operand_work(text) + 2 * memchr::memchr_iter(b'\\', text).count() as u64;
                self.cost.hidden_work_max =
                    self.cost.hidden_work_max.max(work).max(strings.lookup_work(text));
            }
        }
    }

    /// Reads up to and including the next unmatched closing bracket or `end`.
    fn read_block(&mut self) {
        if self.depth == DEPTH_MAX {
            return;
        }
        self.depth += 1;
        let mut elseif_count = 0;
        loop {
            let (start, token) = (self.cursor, self.peek());
            self.read_expression();
            if self.cursor > start {
                continue;
            }
            // No expression starts here, so this is a keyword or punctuation.
            self.cursor += 1;
            match token {
                b"" | b")" | b"]" | b"}" | b"end" => break,
                b"do" | b"if" => self.read_block(),
                b"[" => self.read_index(),
                b"elseif" => {
                    elseif_count += 1;
                    self.cost.compile_work += elseif_count;
                }
                b"break" => {
                    self.break_count += 1;
                    self.cost.compile_work += self.break_count;
                }
                _ => {}
            }
        }
        self.depth -= 1;
    }

    /// Reads an index expression after its `[`.
    fn read_index(&mut self) {
        let start = self.cursor;
        self.read_block();
        let is_literal = self.cursor == start + 2 && is_number(self.token(start));
        if self.is_exact && !is_literal {
            self.wrap_in_guard(start..self.cursor.saturating_sub(1), "index");
        }
    }

    /// Reads an expression, if one starts here.
    fn read_expression(&mut self) {
        // The number of `and` and `or` so far, and the tokens of a comparison's left side while its right side is read.
        let (mut logical_operator_count, mut left_of_comparison) = (0, None);
        loop {
            let start = self.cursor;
            if !self.read_term() {
                return;
            }
            // A comparison has hidden work only if both sides are strings, so guarding the left side is enough. Even
            // that is unnecessary if either side is a length (`#t`) or a literal number.
            let may_be_string = self.token(start) != b"#"
                && !(self.cursor == start + 1 && is_number(self.token(start)));
            if let Some(left) = left_of_comparison.take().filter(|_| may_be_string && self.is_exact)
            {
                self.wrap_in_guard(left, "operand");
            }
            match self.peek() {
                b"<" | b"<=" | b">" | b">=" => {
                    left_of_comparison = may_be_string.then_some(start..self.cursor)
                }
                b"and" | b"or" => {
                    logical_operator_count += 1;
                    self.cost.compile_work += logical_operator_count;
                }
                b"==" | b"~=" => {}
                _ => return,
            }
            self.cursor += 1;
        }
    }

    /// Reads operands joined by `..` and arithmetic operators, and records their guards. Returns false if an operand is
    /// missing.
    ///
    /// In Lua, `^` binds tightest and groups from the right. Then come `*`, `/` and `%`, which form a *product*, then
    /// `+` and `-`, and last `..`.
    fn read_term(&mut self) -> bool {
        let (term_start, mut is_concatenation) = (self.cursor, false);
        // The first token of the current operand of `..`, and of the current product.
        let (mut operand_start, mut product_start) = (term_start, term_start);
        // The position of a `%` that awaits the end of its right side.
        let mut pending_modulo = None;
        // The same for a chain of `^`: the start of each base, and the position of its operator.
        let mut pending_powers = Vec::new();
        loop {
            while matches!(self.peek(), b"-" | b"not" | b"#") {
                self.cursor += 1;
            }
            let (start, token) = (self.cursor, self.peek());
            if !self.read_operand() {
                return false;
            }
            let previous_token = if start > term_start { self.token(start - 1) } else { b"" };
            // Arithmetic converts a string to a number, which can be slow.
            let is_arithmetic_operand = previous_token != b"not"
                && (is_arithmetic(previous_token) || is_arithmetic(self.peek()));
            if self.is_exact && previous_token == b"#" {
                self.wrap_in_guard(start..self.cursor, "sized");
            } else if self.is_exact && is_arithmetic_operand && !is_number(token) {
                self.wrap_in_guard(start..self.cursor, "operand");
            }
            let next = self.peek();
            if next == b"^" {
                pending_powers.push((start, self.cursor));
            } else {
                // This operand ends a chain of `^`, and so also the right side of a pending `%`.
                pending_powers
                    .drain(..)
                    .rev()
                    .for_each(|(base, operator)| self.rewrite_as_call(base, operator, "pow"));
                pending_modulo
                    .into_iter()
                    .for_each(|operator| self.rewrite_as_call(product_start, operator, "mod"));
                pending_modulo = (next == b"%").then_some(self.cursor);
            }
            is_concatenation |= next == b"..";
            if is_concatenation && !is_arithmetic(next) {
                self.guard_concat_operand(operand_start);
                operand_start = self.cursor + 1;
            }
            if next != b".." && !is_arithmetic(next) {
                break;
            }
            self.cursor += 1;
            if matches!(next, b".." | b"+" | b"-") {
                product_start = self.cursor;
            }
        }
        if is_concatenation {
            self.wrap_in_guard(term_start..self.cursor, "made");
        }
        true
    }

    /// Reads one value with its fields, indexes and calls. Returns false if no value starts here.
    fn read_operand(&mut self) -> bool {
        let token = self.peek();
        self.cursor += 1;
        match token {
            b"nil" | b"true" | b"false" => {}
            b"..." => self.wrap_in_guard(self.cursor - 1..self.cursor, "many"),
            b"{" => self.read_block(),
            b"function" => {
                // Skip the function's name and parameters.
                while !matches!(self.token(self.cursor - 1), b")" | b"") {
                    self.cursor += 1;
                }
                self.read_block();
            }
            b"(" => {
                self.read_block();
                self.read_suffixes();
            }
            _ if is_name(token) => self.read_suffixes(),
            _ if is_number(token) || is_string(token) => {}
            _ => {
                self.cursor -= 1;
                return false;
            }
        }
        true
    }

    /// Reads the field accesses, indexes and calls after a name or a closing parenthesis.
    fn read_suffixes(&mut self) {
        let text = |token: &[u8]| String::from_utf8_lossy(token).into_owned();
        // The variable and keys that lead to the current value, such as `t` and `'a'` for `t.a`. The guard `key` gets
        // them as extra arguments, to find the table. The path becomes `None` once it is too long, or has a part that
        // is not safe to evaluate twice, such as a call.
        let mut path = Some(self.token(self.cursor - 1))
            .filter(|token| is_name(token))
            .map(|token| vec![text(token)]);
        loop {
            let (token, start) = (self.peek(), self.cursor + 1);
            self.cursor = start;
            let next_token_text = self.peek();
            match token {
                b"." | b":" => self.cursor += 1,
                b"[" => self.read_index(),
                b"(" | b"{" => self.read_block(),
                _ if is_string(token) => {}
                _ => return self.cursor -= 1,
            }
            if let Some(path) =
                path.as_ref().filter(|_| self.samples_tables && next_token_text == KEY_GUARD)
            {
                // The cursor is just past the `)]` of `[key(k)]`.
                self.key_guard_arguments.push((self.cursor - 2, format!(",{}", path.join(","))));
            }
            let path_part = match token {
                b"." => Some(format!("'{}'", text(next_token_text))),
                b"[" if self.cursor == start + 2
                    && (is_name(next_token_text) || is_number(next_token_text)) =>
                {
                    Some(text(next_token_text))
                }
                _ => None,
            };
            path = path
                .filter(|path| path.len() < PATH_PARTS_MAX)
                .zip(path_part)
                .map(|(path, path_part)| [path, vec![path_part]].concat());
        }
    }

    /// Returns the source with all edits applied.
    fn output(&self) -> Vec<u8> {
        // Each edit is (byte offset, order among edits at that offset, text to insert).
        const CLOSING: u8 = 0;
        const SEMICOLON: u8 = 1;
        const OPENING: u8 = 2;
        let mut edits = Vec::with_capacity(2 * self.wraps.len());
        let mut source = self.source.to_vec();
        self.operators_to_commas
            .iter()
            .for_each(|operator| source[self.tokens[*operator].start] = b',');
        // Outer ranges go first, and the stable sort below keeps them first among openings at one offset.
        for (tokens, opening) in self.wraps.iter().rev() {
            edits.push((self.tokens[tokens.start].start, OPENING, opening.clone()));
            let end = self.tokens[tokens.end - 1].end;
            edits.push((end, CLOSING, ")".to_owned()));
            // In `local y = ... (f)(x)`, the `(` starts a new statement. After a guard's closing parenthesis it would
            // start a call instead, so insert a `;`.
            edits
                .extend((self.token(tokens.end) == b"(").then(|| (end, SEMICOLON, ";".to_owned())));
        }
        edits.extend(self.key_guard_arguments.iter().filter_map(|(position, text)| {
            Some((self.tokens.get(*position)?.start, OPENING, text.clone()))
        }));
        edits.sort_by_key(|(offset, order, _)| (*offset, *order));
        // Guards that end at the same token need only one `;`.
        edits.dedup_by(|one, other| matches!(*one, (_, SEMICOLON, _)) && one == other);
        let (mut output, mut copied_up_to) = (Vec::with_capacity(self.source.len()), 0);
        for (offset, _, text) in edits {
            output.extend_from_slice(&source[copied_up_to..offset]);
            output.extend_from_slice(text.as_bytes());
            copied_up_to = offset;
        }
        output.extend_from_slice(&source[copied_up_to..]);
        output
    }
}
