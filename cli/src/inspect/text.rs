//! Text for terminals. Functions control much of what is shown, so all of it is escaped.

use std::io::IsTerminal as _;

use time::OffsetDateTime;

/// The SGR parameter of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Plain = 0,
    Bold = 1,
    Dim = 2,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

/// A part of a line.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    style: Style,
    text: String,
}

impl Style {
    pub(super) fn cell(self, text: impl ToString) -> Cell {
        let text = escape(&text.to_string());
        Cell { style: self, text }
    }
}

/// Lines for a terminal. Text enters only as a [`Cell`], which has no control characters.
#[derive(Debug, Default)]
pub(super) struct Screen {
    has_color: bool,
    pub(super) text: String,
}

impl Screen {
    /// The column at which paragraphs wrap.
    const WIDTH: usize = 100;

    pub(super) fn for_stdout() -> Self {
        Self {
            has_color: is_terminal() && super::variable("NO_COLOR").is_none(),
            text: String::new(),
        }
    }

    /// Adds a line with two spaces between its cells.
    pub(super) fn line(&mut self, cells: impl IntoIterator<Item = Cell>) {
        let cells = cells.into_iter().map(|Cell { style, text }| {
            if self.has_color && style != Style::Plain && !text.trim().is_empty() {
                format!("\x1b[{}m{text}\x1b[0m", style as u8)
            } else {
                text
            }
        });
        let line = cells.collect::<Vec<_>>().join("  ");
        self.text += line.trim_end();
        self.text.push('\n');
    }

    pub(super) fn heading(&mut self, title: &str, note: &str) {
        self.line([]);
        self.line([Style::Bold.cell(title), Style::Dim.cell(note)]);
    }

    /// Adds a wrapped paragraph after a mark of one character.
    pub(super) fn paragraph(&mut self, mut mark: Cell, text: &str) {
        let mut lines: Vec<String> = Vec::new();
        for word in text.split(' ') {
            match lines.last_mut() {
                Some(line) if line.len() + word.len() < Self::WIDTH - 5 => line.extend([" ", word]),
                Some(_) | None => lines.push(word.to_owned()),
            }
        }
        for line in lines {
            let mark = std::mem::replace(&mut mark, Style::Plain.cell(" "));
            self.line([Style::Plain.cell(""), mark, Style::Plain.cell(line)]);
        }
    }

    /// Adds an indented table. `alignment` has `<` or `>` for each column that is padded.
    pub(super) fn table<const N: usize>(
        &mut self,
        alignment: &str,
        rows: impl IntoIterator<Item = [Cell; N]>,
    ) {
        let mut rows: Vec<_> = rows.into_iter().collect();
        for (column, side) in alignment.chars().enumerate().take(N) {
            let widths = rows.iter().map(|row| row[column].text.chars().count());
            let width = widths.max().unwrap_or(0).min(Self::WIDTH);
            for row in &mut rows {
                let text = &mut row[column].text;
                *text = match side {
                    '>' => format!("{text:>width$}"),
                    _ => format!("{text:<width$}"),
                };
            }
        }
        for row in rows {
            self.line(std::iter::once(Style::Plain.cell("")).chain(row));
        }
    }
}

/// Whether standard output understands escape sequences.
pub(super) fn is_terminal() -> bool {
    std::io::stdout().is_terminal() && super::variable("TERM").is_none_or(|name| name != "dumb")
}

/// Whether a character can control a terminal, or reorder the text around it.
pub(super) fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            '\t' => escaped.push_str("  "),
            c if is_control(c) => escaped.extend(c.escape_default()),
            c => escaped.push(c),
        }
    }
    escaped
}

pub(super) fn truncate(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

pub(super) fn duration(us: u64) -> String {
    match us {
        ..1_000 => format!("0.{:02} ms", us / 10),
        1_000..100_000 => format!("{}.{} ms", us / 1_000, us / 100 % 10),
        100_000..1_000_000 => format!("{} ms", us / 1_000),
        1_000_000..120_000_000 => format!("{}.{:02} s", us / 1_000_000, us / 10_000 % 100),
        _ => format!("{} min {} s", us / 60_000_000, us / 1_000_000 % 60),
    }
}

pub(super) fn utc(unix_us: u64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_us) * 1_000)
        .unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Returns the time of day in UTC.
pub(super) fn clock(unix_us: u64) -> String {
    let (hour, minute, second) = utc(unix_us).to_hms();
    format!("{hour:02}:{minute:02}:{second:02}")
}

/// Draws the part of `total` that begins at `start`, in `width` columns.
pub(super) fn bar(start: u64, length: u64, total: u64, width: usize) -> String {
    let column = |at: u64| {
        let halves = u128::from(at.min(total)) * 2 * width as u128 / u128::from(total.max(1));
        usize::try_from(halves.div_ceil(2)).unwrap_or(width)
    };
    let (from, to) = (column(start), column(start.saturating_add(length)));
    let bar = match to - from {
        0 if from == width => " ".repeat(width - 1) + "▕",
        0 => " ".repeat(from) + "▏",
        columns => " ".repeat(from) + &"█".repeat(columns),
    };
    format!("{bar:width$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_visible_and_stays_within_its_width() {
        assert_eq!(bar(25, 50, 100, 4), " ██ ");
        assert_eq!(bar(0, 0, 0, 4), "▏   ");
        assert_eq!(bar(u64::MAX, u64::MAX, 100, 4), "   ▕");
    }
}
