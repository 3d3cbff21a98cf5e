//! Makes text safe to show, and counts in words.

use std::fmt::{Display, Write as _};

/// Replaces the characters that would control a terminal or reorder text, apart from line breaks and tabs. Tenants and
/// anybody with access to a store choose much of what is printed. The escapes are valid in JSON too.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if reorders(char) || (char.is_control() && !matches!(char, '\n' | '\t')) {
            // Writing to a `String` doesn't fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    escaped
}

/// Like [`escape`], for text that must not begin a line of its own.
pub fn escape_line(text: &str) -> String {
    // Nearly all lines are plain, and some commands print millions.
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    escape(text).replace(['\n', '\t'], " ")
}

/// Whether a character changes the direction or the line of the text after it, which can make a name look like another.
fn reorders(char: char) -> bool {
    matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A number with its noun, such as "1 key" or "3 keys". The noun must form its plural with an "s".
pub fn counted<N: Copy + Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    let ending = if number == N::from(1) { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Shortens a text to at most `max_bytes`, and marks the cut with an ellipsis.
pub fn cut(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!(
        "{}…",
        &text[..text.floor_char_boundary(max_bytes - '…'.len_utf8())]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_line_breaks_and_tabs_reach_the_terminal() {
        let text = "ä\u{1b}[2J\r\u{9b}\u{61c}\u{202e}\t\n";
        assert_eq!(escape(text), "ä\\u001b[2J\\u000d\\u009b\\u061c\\u202e\t\n");
        assert_eq!(escape_line("a\tb\nc"), "a b c");
    }

    #[test]
    fn only_one_takes_the_singular() {
        assert_eq!(
            [0, 1, 2].map(|number| counted(number, "key")),
            ["0 keys", "1 key", "2 keys"]
        );
    }
}
