//! The invitation code, which a person carries from a member to the machine that is to join.
//!
//! It has 12 digits: 4 that name the invitation among others on the LAN, 6 secret ones, and 2 check digits
//! (ISO 7064, MOD 97-10), so that a typing error does not use up a guess. Only the first 4 are ever sent.

use std::fmt;
use std::str::FromStr;

const DIGITS: usize = 12;
/// The number of codes: all values of the 10 digits before the check digits.
const CODE_COUNT: u64 = 10_000_000_000;
/// Dividing a code by this leaves its first 4 digits.
const PUBLIC_PART_DIVISOR: u64 = 100_000_000;

/// An invitation code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Code(u64);

impl Code {
    pub(crate) fn generate() -> Result<Self, getrandom::Error> {
        Ok(Self::with_check_digits(getrandom::u64()? % CODE_COUNT))
    }

    /// Creates a code from its first 10 digits. The appended check digits make the whole code equal to 1 modulo 97.
    pub(super) fn with_check_digits(digits: u64) -> Self {
        Self(digits * 100 + 98 - digits * 100 % 97)
    }

    /// Returns the public part: the first 4 digits.
    pub(super) fn public_part(self) -> [u8; 2] {
        ((self.0 / PUBLIC_PART_DIVISOR) as u16).to_be_bytes()
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:04}-{:04}-{:04}",
            self.0 / PUBLIC_PART_DIVISOR,
            self.0 / 10_000 % 10_000,
            self.0 % 10_000
        )
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Code(hidden)")
    }
}

impl FromStr for Code {
    type Err = &'static str;

    /// Ignores spaces and punctuation, which chat programs and word processors change.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits: String = text.chars().filter(|it| it.is_alphanumeric()).collect();
        match digits.parse().ok().filter(|_| digits.len() == DIGITS) {
            None => Err("a code has 12 digits; `quorumor invite` on a member prints one"),
            Some(number) if number % 97 == 1 => Ok(Self(number)),
            Some(_) => {
                Err("a digit is wrong; compare it with the code that `quorumor invite` shows")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parsing_ignores_separators_and_detects_single_typos(digits in 0..10_000_000_000_u64, index in 0..11_usize, offset in 1..10_u8) {
            let code = Code::with_check_digits(digits);
            for separator in ["-", "", " ", "\u{2013}"] {
                prop_assert_eq!(format!(" {code}\r\n").replace('-', separator).parse(), Ok(code));
            }
            let correct = code.to_string().replace('-', "").into_bytes();
            let (mut changed, mut swapped) = (correct.clone(), correct.clone());
            changed[index] = b'0' + (changed[index] - b'0' + offset) % 10;
            swapped.swap(index, index + 1);
            for wrong in [changed, swapped, correct[1..].to_vec()].into_iter().filter(|it| *it != correct) {
                prop_assert!(str::from_utf8(&wrong).unwrap().parse::<Code>().is_err());
            }
        }
    }
}
