//! Prints escaped lines and tables for the command lines.

use std::{fmt, io};

use comfy_table::{Row, Table, presets};
use plain_text::escape_line;

/// Escapes all that is written to it. Each `writeln!` gives exactly one line, whatever its arguments contain.
#[derive(Debug)]
pub struct Lines<W>(pub W);

impl<W: io::Write> io::Write for Lines<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = bytes.strip_suffix(b"\n").unwrap_or(bytes);
        self.0
            .write_all(escape_line(&String::from_utf8_lossy(line)).as_bytes())?;
        self.0.write_all(&bytes[line.len()..])?;
        Ok(bytes.len())
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        self.write_all(text.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Prints a message for people to standard error, as one line.
pub fn note(text: &str) {
    // If standard error is closed, there is nowhere to report to.
    let _ = io::Write::write_fmt(&mut Lines(io::stderr()), format_args!("{text}\n"));
}

/// Writes a table with one line for each row.
pub fn write_table<const N: usize>(
    out: &mut dyn io::Write,
    header: [&str; N],
    rows: impl IntoIterator<Item = [impl AsRef<str>; N]>,
) -> io::Result<()> {
    let mut table = table(header);
    table.add_rows(
        rows.into_iter()
            .map(|row| row.map(|cell| escape_line(cell.as_ref()))),
    );
    table
        .lines()
        .try_for_each(|line| writeln!(out, "{}", line.trim_end()))
}

/// An empty table without borders, as kubectl prints them. Cells may contain colors, so the table doesn't escape them.
pub fn table(header: impl Into<Row>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_argument_and_no_cell_begins_a_line() {
        let (mut out, name) = (Lines(Vec::new()), "a\nFORGED\u{1b}");
        io::Write::write_fmt(&mut out, format_args!("name: {name}\n")).unwrap();
        write_table(&mut out, ["NAME", "N"], [[name, "1"]]).unwrap();
        let expected = "name: a FORGED\\u001b\nNAME            N\na FORGED\\u001b  1\n";
        assert_eq!(String::from_utf8(out.0).unwrap(), expected);
    }
}
