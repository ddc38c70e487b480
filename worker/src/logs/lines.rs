//! Splits output that arrives in chunks into lines. The module is pure.

/// The maximum line length. A longer one is split into several. The value is the largest event that
/// CloudWatch Logs accepts from Lambda.
pub(crate) const LINE_MAX_BYTES: usize = 256 * 1024;

/// Splits one output stream into lines. Text without a line terminator is buffered, up to
/// [`LINE_MAX_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    part: Vec<u8>,
    /// Whether the line was too long. Its remaining text is then emitted as fragments.
    is_cut: bool,
}

impl LineSplitter {
    /// Handles new output. `line` gets each line that is complete now, with its terminator, and
    /// whether it is a fragment of a split line. No line is empty.
    pub(crate) fn push(&mut self, bytes: &[u8], mut line: impl FnMut(&[u8], bool)) {
        for mut piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.part.is_empty() && piece.ends_with(b"\n") && piece.len() <= LINE_MAX_BYTES {
                line(piece, std::mem::take(&mut self.is_cut));
                continue;
            }
            while !piece.is_empty() {
                let (now, later) =
                    piece.split_at(piece.len().min(LINE_MAX_BYTES - self.part.len()));
                self.part.extend_from_slice(now);
                piece = later;
                if self.part.ends_with(b"\n") {
                    let is_cut = std::mem::take(&mut self.is_cut);
                    line(&std::mem::take(&mut self.part), is_cut);
                } else if self.part.len() == LINE_MAX_BYTES {
                    self.is_cut = true;
                    let left = self.part.split_off(split_position(&self.part));
                    line(&std::mem::replace(&mut self.part, left), true);
                }
            }
        }
    }

    /// Flushes the unterminated last line.
    pub(crate) fn end(&mut self, mut line: impl FnMut(&[u8], bool)) {
        let is_cut = std::mem::take(&mut self.is_cut);
        if !self.part.is_empty() {
            line(&std::mem::take(&mut self.part), is_cut);
        }
    }
}

/// Returns the position at which to split a line that is too long. In text this is never within a
/// character.
pub(super) fn split_position(line: &[u8]) -> usize {
    let begins = |at: &usize| line[*at] & 0b1100_0000 != 0b1000_0000;
    let last = (line.len().saturating_sub(4)..line.len())
        .rev()
        .find(begins);
    match last {
        // The last UTF-8 character is complete, so the line can be split at its end.
        Some(at) if std::str::from_utf8(&line[at..]).is_ok() => line.len(),
        Some(at) if at > 0 => at,
        Some(_) | None => line.len(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lines(chunks: &[&[u8]]) -> Vec<Vec<u8>> {
        let (mut lines, mut found) = (LineSplitter::default(), Vec::new());
        for chunk in chunks {
            lines.push(chunk, |line, _| found.push(line.to_vec()));
        }
        lines.end(|line, _| found.push(line.to_vec()));
        assert!(lines.part.is_empty());
        found
    }

    #[test]
    fn a_line_is_whole_whatever_it_came_in() {
        let found = lines(&[b"a\nb", b"", b"c\n", b"\n", b"d"]);
        assert_eq!(found, [&b"a\n"[..], b"bc\n", b"\n", b"d"]);
        assert!(lines(&[]).is_empty());
        assert!(lines(&[b""]).is_empty());
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        for shift in 0..4 {
            let text = format!("{}{}\n", "x".repeat(shift), "€".repeat(LINE_MAX_BYTES));
            let found = lines(&[text.as_bytes()]);
            assert!(found.len() == 4 || found.len() == 3, "{}", found.len());
            for line in &found {
                assert!(line.len() <= LINE_MAX_BYTES);
                assert!(std::str::from_utf8(line).is_ok());
            }
            assert_eq!(found.concat(), text.as_bytes());
        }
        // A line that is not text is split at any position.
        let bytes = vec![0x80; 2 * LINE_MAX_BYTES + 1];
        let found = lines(&[&bytes]);
        assert_eq!(found.concat(), bytes);
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn pieces_of_a_long_line_are_marked() {
        let long = "x".repeat(LINE_MAX_BYTES);
        let mut lines = LineSplitter::default();
        let mut are_cut = Vec::new();
        let mut note = |_: &[u8], is_cut: bool| are_cut.push(is_cut);
        lines.push(b"a\n", &mut note);
        // The terminator of the long line arrives in a later chunk than the line's text.
        lines.push(long.as_bytes(), &mut note);
        lines.push(b"\nb\n", &mut note);
        lines.push(format!("{long}rest").as_bytes(), &mut note);
        lines.end(&mut note);
        lines.push(b"c\n", &mut note);
        assert_eq!(are_cut, [false, true, true, false, true, true, false]);
    }

    proptest! {
        #[test]
        fn nothing_is_lost_or_empty(chunks in prop::collection::vec(
            prop::collection::vec(prop_oneof![Just(b'\n'), any::<u8>()], 0..9), 0..20,
        )) {
            let slices: Vec<&[u8]> = chunks.iter().map(Vec::as_slice).collect();
            let (found, all) = (lines(&slices), chunks.concat());
            prop_assert!(found.iter().all(|line| !line.is_empty()));
            let ends = all.split_inclusive(|byte| *byte == b'\n');
            prop_assert_eq!(found, ends.map(<[u8]>::to_vec).collect::<Vec<_>>());
        }
    }
}
