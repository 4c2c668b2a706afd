//! Matches Redis' glob patterns: `*`, `?`, `[a-z]`, `[^a-z]`, and `\` to escape a character.
//!
//! The matcher backtracks only to the last star, because extending an earlier star's match cannot help. The work is
//! therefore at most the pattern's length times the text's, whereas a client's pattern can make plain recursion take
//! exponential time. The results are the same as those of Redis' `stringmatchlen`, even for an unterminated class,
//! which extends to the end of the pattern.

/// Whether `text` matches `pattern` from its first to its last byte.
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // The pattern and text after the last star. On a mismatch, matching resumes there, one byte further into the text.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', tail @ ..] = pattern {
            if tail.is_empty() {
                return true;
            }
            pattern = tail;
            retry = Some((tail, text));
            continue;
        }
        let step = match text {
            [] if pattern.is_empty() => return true,
            // The text is exhausted. Backtracking would leave even less of it.
            [] => return false,
            [byte, text_tail @ ..] => {
                match_element(pattern, *byte).map(|pattern_tail| (pattern_tail, text_tail))
            }
        };
        (pattern, text) = match (step, retry) {
            (Some(advanced), _) => advanced,
            (None, Some((tail, [_, later @ ..]))) => {
                retry = Some((tail, later));
                (tail, later)
            }
            (None, _) => return false,
        };
    }
}

/// Returns the rest of `pattern` if its first element, which is not a star, matches `byte`.
fn match_element(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (matched, tail) = match pattern {
        [] => return None,
        [b'?', tail @ ..] => (true, tail),
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', escaped, tail @ ..] => (*escaped == byte, tail),
        [literal, tail @ ..] => (*literal == byte, tail),
    };
    matched.then_some(tail)
}

/// Returns whether a character class matches `byte`, and the pattern after the class. `class` starts after the opening
/// bracket.
fn match_class(class: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut rest) = match class {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut matched = false;
    loop {
        let (hit, tail) = match rest {
            [] => return (matched != negated, rest),
            [b'\\', escaped, tail @ ..] => (*escaped == byte, tail),
            [b']', tail @ ..] => return (matched != negated, tail),
            [first, b'-', last, tail @ ..] => {
                let (low, high) = (first.min(last), first.max(last));
                ((*low..=*high).contains(&byte), tail)
            }
            [literal, tail @ ..] => (*literal == byte, tail),
        };
        matched |= hit;
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A reference implementation that uses plain recursion, as Redis does.
    fn matches_by_recursion(pattern: &[u8], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'*', tail @ ..] => {
                (0..=text.len()).any(|taken| matches_by_recursion(tail, &text[taken..]))
            }
            _ => text.split_first().is_some_and(|(byte, text)| {
                match_element(pattern, *byte).is_some_and(|tail| matches_by_recursion(tail, text))
            }),
        }
    }

    proptest! {
        /// Backtracking only to the last star gives the same results as full backtracking.
        #[test]
        fn agrees_with_recursion(pattern in "[ab*?\\[\\]^\\\\-]{0,8}", text in "[ab\\[\\]^-]{0,8}") {
            prop_assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes()),
                matches_by_recursion(pattern.as_bytes(), text.as_bytes())
            );
        }

        #[test]
        fn escaped_text_matches_itself(text in proptest::collection::vec(any::<u8>(), 0..20)) {
            let pattern: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
            prop_assert!(matches(&pattern, &text));
        }
    }

    /// Checks the example patterns of the Redis manual, and a few edge cases.
    #[test]
    fn patterns_of_the_manual() {
        for (pattern, matching, mismatching) in [
            ("h?llo", "hallo", "hllo"),
            ("h*llo", "heeeello", "heeeell"),
            ("h[ae]llo", "hello", "hillo"),
            ("h[^e]llo", "hallo", "hello"),
            ("h[a-b]llo", "hbllo", "hcllo"),
            ("h[b-a]llo", "hbllo", "hcllo"),
            ("\\*", "*", "x"),
            ("*", "", "never"),
            ("a*b*c", "a-b-b-c", "a-c-b"),
            ("[abc", "c", "d"),
        ] {
            assert!(matches(pattern.as_bytes(), matching.as_bytes()), "{pattern} {matching}");
            assert!(
                pattern == "*" || !matches(pattern.as_bytes(), mismatching.as_bytes()),
                "{pattern} {mismatching}"
            );
        }
    }

    /// A pattern that would take exponential time with recursion finishes quickly.
    #[test]
    fn a_hostile_pattern_is_cheap() {
        let pattern = format!("{}b", "a*".repeat(5_000));
        assert!(!matches(pattern.as_bytes(), "a".repeat(20_000).as_bytes()));
    }
}
