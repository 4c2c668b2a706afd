//! Limits on names, notes and comments.
//!
//! A character is an extended grapheme cluster (Unicode UAX 29), which is also what the page counts.

use unicode_segmentation::UnicodeSegmentation;

/// The longest note or comment.
const MESSAGE_CHARS_MAX: usize = 144;

/// The longest name of a profile or a commenter.
const NAME_CHARS_MAX: usize = 32;

/// The limit on the average bytes per character. It is needed because one character can carry any number of combining
/// marks. The longest emoji takes 35 bytes.
const CHAR_BYTES_MAX: usize = 40;

/// The maximum size of a note or comment, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = MESSAGE_CHARS_MAX * CHAR_BYTES_MAX;

/// Checks a note or a comment. `what` names it in the error.
pub(crate) fn check_message(what: &str, text: &str) -> Result<(), String> {
    check(what, text, MESSAGE_CHARS_MAX)
}

/// Checks the name of a profile or a commenter. `what` names it in the error.
pub(crate) fn check_name(what: &str, text: &str) -> Result<(), String> {
    check(what, text, NAME_CHARS_MAX)
}

fn check(what: &str, text: &str, chars_max: usize) -> Result<(), String> {
    let bytes_max = chars_max * CHAR_BYTES_MAX;
    if text.trim().is_empty() {
        return Err(format!("The {what} is empty. Write 1 to {chars_max} characters."));
    }
    if text.len() > bytes_max {
        return Err(format!(
            "The {what} is too long: the limit is {chars_max} characters in {bytes_max} bytes."
        ));
    }
    if text.chars().any(char::is_control) {
        return Err(format!("The {what} has a line break or a control character. Remove it."));
    }
    match text.graphemes(true).count() {
        count if count > chars_max => {
            Err(format!("The {what} has {count} characters. Shorten it to {chars_max}."))
        }
        _ => Ok(()),
    }
}
