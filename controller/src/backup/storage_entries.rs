//! Splits the storage's backup into its entries, while it arrives in pieces of any size.
//! `hearth_storage::backup` defines the format.

use std::io;

use bytes::{Bytes, BytesMut};

const LINE_MAX_BYTES: usize = 256;
/// The limits of the descriptions of damaged objects. The storage's own are lower.
const DESCRIPTION_MAX_BYTES: u64 = 4_096;
const DAMAGED_MAX: usize = 1_000;

/// The kind of an entry. A file has the encrypted contents of an object, and never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    /// The file with this name.
    File(String),
    /// The place of a file that the storage was asked to leave out.
    UnchangedFile(String),
    /// The note that the preceding file is damaged.
    Damage,
    /// Rows, the origin, or the first or last line of the backup.
    Other,
}

/// A part of an entry. Each entry has a start, any number of pieces of content, and an end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// `bytes` is the size of the content that follows the line.
    Start {
        kind: EntryKind,
        line: Bytes,
        bytes: u64,
    },
    Content(Bytes),
    End,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    FirstLine,
    Line,
    Content {
        left: u64,
        is_damage: bool,
    },
    /// The checksum of all bytes before it. It is no token.
    Checksum,
}

#[derive(Debug, Default)]
pub(super) struct EntryParser {
    state: State,
    /// The line or the description so far.
    text: BytesMut,
    /// The objects that the storage has reported as damaged, as texts for operators.
    pub(super) damaged: Vec<String>,
}

fn invalid() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the storage's part has an unexpected entry",
    )
}

impl EntryParser {
    /// Parses the next bytes.
    pub(super) fn push(&mut self, mut input: Bytes) -> io::Result<Vec<Token>> {
        let mut tokens = Vec::new();
        loop {
            match &mut self.state {
                State::Content { left: 0, is_damage } => {
                    if *is_damage {
                        let text = String::from_utf8_lossy(&self.text.split()).into_owned();
                        self.damaged.push(text.replace(char::is_control, "?"));
                    }
                    tokens.push(Token::End);
                    self.state = State::Line;
                }
                State::Checksum => return Ok(tokens),
                _ if input.is_empty() => return Ok(tokens),
                State::Content { left, is_damage } => {
                    let length = usize::try_from(*left).map_or(input.len(), |n| n.min(input.len()));
                    let piece = input.split_to(length);
                    *left -= length as u64;
                    if *is_damage {
                        self.text.extend_from_slice(&piece);
                    }
                    tokens.push(Token::Content(piece));
                }
                State::FirstLine | State::Line => {
                    let end = input.iter().position(|byte| *byte == b'\n');
                    let length = end.map_or(input.len(), |end| end + 1);
                    self.text.extend_from_slice(&input.split_to(length));
                    if self.text.len() > LINE_MAX_BYTES {
                        return Err(invalid());
                    }
                    if end.is_some() {
                        self.finish_line(&mut tokens)?;
                    }
                }
            }
        }
    }

    fn finish_line(&mut self, tokens: &mut Vec<Token>) -> io::Result<()> {
        let line = self.text.split().freeze();
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        let (kind, bytes) = match text.split_once(' ') {
            _ if matches!(self.state, State::FirstLine) => (EntryKind::Other, 0),
            None if text == "end" => {
                let (kind, bytes) = (EntryKind::Other, 0);
                tokens.extend([Token::Start { kind, line, bytes }, Token::End]);
                self.state = State::Checksum;
                return Ok(());
            }
            None => return Err(invalid()),
            Some((size, name)) => {
                let kind = match name.split_once('/') {
                    Some(("contents", name)) => EntryKind::File(name.to_owned()),
                    Some(("unchanged", name)) => EntryKind::UnchangedFile(name.to_owned()),
                    Some(("damaged", _)) => EntryKind::Damage,
                    _ => EntryKind::Other,
                };
                (kind, size.parse().map_err(|_| invalid())?)
            }
        };

        let is_damage = kind == EntryKind::Damage;
        if is_damage && (bytes > DESCRIPTION_MAX_BYTES || self.damaged.len() == DAMAGED_MAX) {
            return Err(invalid());
        }
        self.state = State::Content {
            left: bytes,
            is_damage,
        };
        tokens.push(Token::Start { kind, line, bytes });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_found_wherever_the_input_is_split() {
        let content = b"format 1\n4 rows/t\nend\n0 unchanged/a\n2 contents/b\n\n\n3 damaged/b\nk\ny0 rows/u\nend\n";
        let whole = [&content[..], b"1 the checksum\n"].concat();
        for size in 1..=whole.len() {
            let (mut parser, mut kinds, mut copy, mut ends) =
                (EntryParser::default(), vec![], vec![], 0);
            for piece in whole.chunks(size) {
                for token in parser.push(Bytes::copy_from_slice(piece)).unwrap() {
                    match token {
                        Token::Start { kind, line, .. } => {
                            kinds.push(kind);
                            copy.extend(line);
                        }
                        Token::Content(piece) => copy.extend(piece),
                        Token::End => ends += 1,
                    }
                }
            }
            kinds.retain(|kind| *kind != EntryKind::Other);
            let files = [
                EntryKind::UnchangedFile("a".into()),
                EntryKind::File("b".into()),
                EntryKind::Damage,
            ];
            assert_eq!((&kinds[..], &copy[..], ends), (&files[..], &content[..], 7));
            assert_eq!(parser.damaged, ["k?y"]);
        }
    }

    #[test]
    fn other_input_is_rejected() {
        for line in [
            "rows\n",
            "-1 rows/t\n",
            "5000 damaged/a\n",
            &"1".repeat(300),
        ] {
            let input = Bytes::from(format!("format 1\n{line}"));
            assert!(EntryParser::default().push(input).is_err(), "{line}");
        }
    }
}
