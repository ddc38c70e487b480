//! The limits on a document, checked before a parser gets it. The trees of these
//! parsers are much larger than their input. The checks take linear time and build no tree.

use std::collections::BTreeMap;

/// The largest XML document: 10,000 parts with their checksums, or 1,000 long keys.
pub(crate) const XML_MAX_BYTES: usize = 8 << 20;
const XML_TAGS_MAX: usize = 120_000;
/// The maximum number of XML elements with the same name, which is the number of parts that a
/// multipart upload may have. Even an empty element takes up to 700 bytes once it is parsed.
const XML_REPEATS_MAX: usize = 10_000;

/// The memory that a parsed request may take besides its text. The largest valid one has 500 records
/// for Kinesis.
const JSON_TREE_MAX_BYTES: usize = 1 << 20;

/// A document is too long, or has too many parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("The document is too long, or has too many values")]
pub(crate) struct LimitError;

/// Checks a JSON body. Requests on DynamoDB's items have their own limits.
pub(crate) fn check_json(body: &[u8]) -> Result<(), LimitError> {
    if hearth_bounded::json::parsed_size(body) > body.len() + JSON_TREE_MAX_BYTES {
        return Err(LimitError);
    }
    Ok(())
}

/// Checks an XML document for S3.
pub(crate) fn check_xml(body: &[u8]) -> Result<(), LimitError> {
    if body.len() > XML_MAX_BYTES {
        return Err(LimitError);
    }
    let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
    for (number, tag) in body.split(|byte| *byte == b'<').enumerate() {
        let mut words = tag.split(|byte| !byte.is_ascii_alphanumeric());
        let name = words.next().unwrap_or_default();
        let count = counts.entry(name).or_default();
        // End tags are not counted. They start with `/`, so their name is empty here.
        *count += usize::from(!name.is_empty());
        if number > XML_TAGS_MAX || *count > XML_REPEATS_MAX {
            return Err(LimitError);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn wide_documents_are_rejected() {
        let wide = format!("[{}0]", "0,".repeat(20_000));
        assert!(check_json(wide.as_bytes()).is_err());
        let record =
            json!({"Data": "a".repeat(9_000), "PartitionKey": "k", "ExplicitHashKey": "1"});
        let largest = json!({"Records": vec![record; 500]}).to_string();
        assert_eq!(check_json(largest.as_bytes()), Ok(()));

        assert!(check_xml("<Part/>".repeat(10_001).as_bytes()).is_err());
        let part = "<Part><ETag>a</ETag><PartNumber>1</PartNumber></Part>";
        assert_eq!(check_xml(part.repeat(10_000).as_bytes()), Ok(()));
    }
}
