//! The encoding of a page of rows. Each value is the byte 0 for a null, or the byte 1 and a number
//! of 8 bytes, big-endian. That number is an integer's value, or else the length of the bytes that
//! follow. The table's description gives the types.

use std::io;

use crate::store::Value;
use crate::store::schema::{Table, Type};

/// The most rows of a page.
pub(super) const ROWS_MAX: usize = 1_000;

pub(super) fn encode(table: &Table, rows: &[impl AsRef<[Value]>]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    for row in rows {
        for (value, (column, kind)) in row.as_ref().iter().zip(table.all_columns()) {
            let (number, bytes): (u64, &[u8]) = match (value, kind) {
                // SQLite's nulls have no type.
                (Value::Integer(None) | Value::Text(None) | Value::Bytes(None), _) => {
                    out.push(0);
                    continue;
                }
                (Value::Integer(Some(number)), Type::Integer) => (number.cast_unsigned(), &[]),
                (Value::Text(Some(text)), Type::Text) => (text.len() as u64, text.as_bytes()),
                (Value::Bytes(Some(bytes)), Type::Bytes | Type::Ciphertext) => {
                    (bytes.len() as u64, bytes.as_slice())
                }
                _ => {
                    let text = format!("a value of {}.{column} has the wrong type", table.name);
                    return Err(io::Error::other(text));
                }
            };
            out.push(1);
            out.extend_from_slice(&number.to_be_bytes());
            out.extend_from_slice(bytes);
        }
    }
    Ok(out)
}

/// Returns `None` if the bytes are not a page of this table.
pub(super) fn decode(table: &Table, mut input: &[u8]) -> Option<Vec<Vec<Value>>> {
    let mut rows = Vec::new();
    while !input.is_empty() && rows.len() < ROWS_MAX {
        let row = table
            .all_columns()
            .map(|(_, kind)| decode_value(*kind, &mut input));
        rows.push(row.collect::<Option<Vec<Value>>>()?);
    }
    input.is_empty().then_some(rows)
}

// Harmless: the caller reports a value that cannot be read.
fn decode_value(kind: Type, input: &mut &[u8]) -> Option<Value> {
    let number = match input.split_off_first()? {
        0 => None,
        1 => Some(u64::from_be_bytes(input.split_off(..8)?.try_into().ok()?)),
        _ => return None,
    };
    if kind == Type::Integer {
        return Some(Value::Integer(number.map(u64::cast_signed)));
    }
    let bytes = match number {
        Some(length) => Some(input.split_off(..usize::try_from(length).ok()?)?.to_vec()),
        None => None,
    };
    Some(match kind {
        Type::Text => Value::Text(bytes.map(String::from_utf8).transpose().ok()?),
        _ => Value::Bytes(bytes),
    })
}
