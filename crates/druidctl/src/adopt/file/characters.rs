//! Finds characters that come with text from a web page or a word processor. YAML takes them for letters, so they would change a
//! key or a value without an error. In quotes, in block scalars and amid a value, they are the user's text. Pure.

pub(super) fn check(text: &str) -> Result<(), String> {
    let mut scanner = Scanner::default();
    for (line, number) in text.lines().zip(1..) {
        scanner
            .line(line)
            .map_err(|cause| format!("line {number} {cause}"))?;
    }
    Ok(())
}

/// What outlasts a line.
#[derive(Default)]
struct Scanner {
    /// The quote that is open.
    quote: Option<char>,
    /// The number of open brackets and braces.
    depth: usize,
    /// In a block scalar, the indentation of the line that has begun it.
    block: Option<usize>,
}

impl Scanner {
    fn line(&mut self, line: &str) -> Result<(), String> {
        let indentation = line.len() - line.trim_start_matches(' ').len();
        if self
            .block
            .is_some_and(|outer| indentation > outer || indentation == line.len())
        {
            return Ok(());
        }
        self.block = None;
        let (mut previous, mut begins_node, mut is_in_value) = (' ', true, false);
        let mut chars = line.chars().peekable();
        while let Some(char) = chars.next() {
            let next = chars.peek().copied().unwrap_or(' ');
            if let Some(quote) = self.quote {
                if matches!((quote, char, next), ('"', '\\', _) | ('\'', '\'', '\'')) {
                    chars.next();
                } else if char == quote {
                    self.quote = None;
                }
                previous = char;
                continue;
            }
            let is_amid_value = is_in_value && !begins_node && previous != ':' && !next.is_whitespace();
            if let Some((what, remedy)) = slip(char, begins_node).filter(|_| !is_amid_value) {
                return Err(format!("has {what} (U+{:04X}): {remedy}", u32::from(char)));
            }
            let is_indicator = match char {
                '#' if previous.is_ascii_whitespace() => break,
                ':' => next.is_ascii_whitespace() || matches!(previous, '"' | '\''),
                '-' => begins_node && next.is_ascii_whitespace(),
                ',' => self.depth > 0,
                '[' | '{' => begins_node,
                _ => false,
            };
            match char {
                '"' | '\'' if begins_node => self.quote = Some(char),
                '|' | '>' if begins_node => self.block = Some(indentation),
                '[' | '{' if begins_node => self.depth += 1,
                ']' | '}' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            is_in_value |= is_indicator;
            begins_node = is_indicator || (begins_node && char.is_whitespace());
            previous = char;
        }
        Ok(())
    }
}

/// What the character is, and the remedy.
fn slip(char: char, begins_node: bool) -> Option<(&'static str, &'static str)> {
    match char {
        '\u{a0}' | '\u{202f}' => Some(("a no-break space", "type a plain space")),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}' | '\u{feff}' => {
            Some(("an invisible character", "delete it"))
        }
        '‘' | '’' | '“' | '”' | '„' if begins_node => {
            Some(("a typographic quote", "type a plain quote"))
        }
        _ if char.is_whitespace() && !char.is_ascii() => Some(("an unusual space", "type a plain space")),
        _ => None,
    }
}
