//! The fields of spans in the JSON log. Each request records some, and few requests log a line with
//! them, so recording must be cheap.

use std::fmt;

use tracing::span::Record;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{JsonFields, Writer};
use tracing_subscriber::fmt::{FormatFields, FormattedFields};

/// The length from which a span's fields are merged, so that a repeated field cannot grow them.
const APPENDED_MAX_BYTES: usize = 1_024;

/// Formats fields as [`JsonFields`] does, but appends a later one to the text instead of parsing and
/// writing it again. A log line parses the text, and so has the last value of a repeated field.
#[derive(Debug, Default)]
pub(super) struct AppendOnlyJsonFields(JsonFields);

impl<'w> FormatFields<'w> for AppendOnlyJsonFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        self.0.format_fields(writer, fields)
    }

    fn add_fields(&self, current: &'w mut FormattedFields<Self>, new: &Record<'_>) -> fmt::Result {
        let text = &mut current.fields;
        if !(3..APPENDED_MAX_BYTES).contains(&text.len()) {
            let mut merged = FormattedFields::<JsonFields>::new(std::mem::take(text));
            let result = self.0.add_fields(&mut merged, new);
            *text = merged.fields;
            return result;
        }
        let mut added = String::with_capacity(64);
        self.0.format_fields(Writer::new(&mut added), new)?;
        if let Some(members) = added.strip_prefix('{').filter(|members| *members != "}") {
            text.pop();
            text.extend([",", members]);
        }
        Ok(())
    }
}
