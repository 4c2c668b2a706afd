//! Reads the amounts in the answer of `compare modes`, so that tests can check them by taking their causes away.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

/// What an answer says about the modes' times to all nodes.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) text: String,
    /// Eventual mode's time, and strong mode's.
    pub(crate) ms: [f64; 2],
    /// The amounts that both modes pay, each with the words that follow it.
    pub(crate) paid: Vec<(f64, String)>,
    /// What strong mode pays more. An amount is negative if it pays less.
    pub(crate) added: Vec<(f64, String)>,
}

impl Answer {
    /// Reads the output of `--short`. Panics if the amounts do not add up to the difference, or one exceeds its total.
    pub(crate) fn read(output: &str) -> Self {
        let text =
            Vec::from_iter(output.split_once("Result: ").expect(output).1.split_whitespace());
        let text = text.join(" ");
        let ms = ["reached all nodes in ", "and strong mode in "]
            .map(|words| text.split_once(words).expect(&text).1.split(' ').next().unwrap())
            .map(|it| it.parse::<f64>().unwrap());
        let sentence = text.split(". ").nth(1).unwrap();
        let (paid, added) = sentence.split_once(" mode adds ").unwrap_or((sentence, ""));
        let (more, less) = added.split_once(", minus ").unwrap_or((added, ""));
        let sign = if paid.to_lowercase().ends_with("strong") { 1.0 } else { -1.0 };
        let (paid, added) = (
            amounts(paid.split(';').next().unwrap(), 1.0),
            [amounts(more, sign), amounts(less, -sign)].concat(),
        );
        let [faster, slower] = [ms[0].min(ms[1]), ms[0].max(ms[1])];
        // Each figure has three digits.
        let sum = |amounts: &[(f64, String)]| amounts.iter().map(|it| it.0).sum::<f64>();
        assert!(
            added.is_empty() || (sum(&added) - (ms[1] - ms[0])).abs() <= 0.006 * slower,
            "{text}"
        );
        assert!(sum(&paid) <= 1.01 * faster && paid.iter().all(|it| it.0 <= faster), "{text}");
        assert!(added.iter().all(|it| it.0.abs() <= slower), "{text}");
        Self { text, ms, paid, added }
    }

    pub(crate) fn difference(&self) -> f64 {
        self.ms[1] - self.ms[0]
    }
}

/// Splits a list such as "7.0 ms for a and b and 1.0 ms for c".
fn amounts(list: &str, sign: f64) -> Vec<(f64, String)> {
    let (words, mut amounts) = (Vec::from_iter(list.split(' ')), Vec::<(f64, Vec<&str>)>::new());
    for (index, word) in words.iter().enumerate() {
        match (word.parse::<f64>(), amounts.last_mut()) {
            (Ok(ms), _) if words.get(index + 1) == Some(&"ms") => amounts.push((ms, Vec::new())),
            (_, Some((_, purpose))) => purpose.push(word),
            _ => {}
        }
    }
    let tidy =
        |words: &[&str]| words.join(" ").trim_end_matches(" and").trim_end_matches(',').to_owned();
    amounts.iter().map(|(ms, words)| (sign * ms, tidy(&words[1..]))).collect()
}
