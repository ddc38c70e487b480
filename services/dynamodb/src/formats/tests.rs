//! The tests of the formats of exports and imports.

use serde_json::{Value, json};

use super::*;

/// Returns the item of each record that has one, or else its error.
fn read(format: ImportFormat, options: CsvOptions, text: &str) -> Vec<Value> {
    let key = AttributeDefinition {
        attribute_name: "n".to_owned(),
        attribute_type: "N".to_owned(),
    };
    let mut reader = RecordReader::new(text.as_bytes(), format, options, vec![key]);
    let records = std::iter::from_fn(|| reader.read().unwrap());
    let item = |record| match record {
        ImportRecord::Blank => None,
        ImportRecord::Json(text) => Some(text.parse::<Value>().unwrap()["Item"].take()),
        ImportRecord::Invalid(reason) => Some(reason.into()),
    };
    records.filter_map(item).collect()
}

#[test]
fn an_export_of_each_type_is_imported_unchanged() {
    let item = json!({
        "": { "S": "" }, "a b": { "S": "\"'\\\n\u{1}é😀" }, "b": { "B": "AAEC/w==" },
        "bs": { "BS": ["AA==", "eA=="] }, "l": { "L": [{ "NULL": true }, { "L": [] }, { "M": {} }] },
        "m": { "M": { "m": { "M": { "f": { "BOOL": false } } } } }, "n": { "N": "-0.5" },
        "ns": { "NS": ["1", "2000"] }, "null": { "BOOL": true }, "ss": { "SS": ["a", "}}"] },
    });
    for (export, import) in [
        (ExportFormat::DynamodbJson, ImportFormat::DynamodbJson),
        (ExportFormat::Ion, ImportFormat::Ion),
    ] {
        let (mut text, stored) = (String::new(), StoredItem::new(0, item.to_string()));
        export.write_item(&mut text, &stored).unwrap();
        let items = read(import, CsvOptions::default(), &text.repeat(2));
        assert_eq!(items, [item.clone(), item.clone()], "{text}");
    }
}

#[test]
fn ion_has_the_notation_of_exports_from_aws() {
    let text = concat!(
        "$ion_1_0\n$ion_1_0 {Item:{Id:103.,PageCount:6d2,'a-b':\"\\x41\\ud83d\\ude00\\U0001F600\",",
        "Authors: $dynamodb_SS :: [\"b\", \"a\", ], small: -1.5D-2}}\r\n"
    );
    let expected = json!({
        "Id": { "N": "103" }, "PageCount": { "N": "600" }, "a-b": { "S": "A😀😀" },
        "Authors": { "SS": ["a", "b"] }, "small": { "N": "-0.015" },
    });
    assert_eq!(
        read(ImportFormat::Ion, CsvOptions::default(), text),
        [expected]
    );
}

#[test]
fn invalid_ion_fails_only_its_own_line() {
    let valid = r#"{Item:{a:"é\u00e9",b:{{AA==}},c:$dynamodb_NS::[1.],'d':[null]}}"#;
    let mut lines: Vec<String> = valid
        .char_indices()
        .skip(1)
        .map(|(at, _)| valid[..at].into())
        .collect();
    lines.extend(["[".repeat(100_000), "$dynamodb_SS::[".repeat(100_000)]);
    for value in [
        "2007-02-23",
        "symbol",
        "1d999999999999",
        r#""\é""#,
        r#""\ud83d""#,
    ] {
        lines.push(format!("{{Item:{{a:{value}}}}}"));
    }
    for line in lines {
        let found = read(
            ImportFormat::Ion,
            CsvOptions::default(),
            &format!("{line}\n{valid}"),
        );
        assert!(found[0].is_string() && found[1].is_object(), "{line:.80}");
    }
}

#[test]
fn csv_has_types_only_for_keys_and_no_empty_attributes() {
    let text = "\u{feff}n,text,more\r\n1,\"a,\"\"b\"\"\nc\",\n\n2,7\nx\n1,2,3,4\n";
    let found = read(ImportFormat::Csv, CsvOptions::default(), text);
    assert_eq!(
        found[0],
        json!({ "n": { "N": "1" }, "text": { "S": "a,\"b\"\nc" } })
    );
    assert_eq!(found[1], json!({ "n": { "N": "2" }, "text": { "S": "7" } }));
    assert!(found.len() == 4 && found[2].is_string() && found[3].is_string());

    let options = CsvOptions {
        delimiter: Some(";".to_owned()),
        header_list: Some(vec!["s".to_owned(), "n".to_owned()]),
    };
    let expected = json!({ "n": { "N": "3" }, "s": { "S": "a,b" } });
    assert_eq!(read(ImportFormat::Csv, options, "a,b;3"), [expected]);
}

#[test]
fn a_csv_file_cannot_end_in_a_quoted_field() {
    for (text, is_valid) in [("\"a\"\"\"", true), ("5\"", true), ("\"a\nb\n", false)] {
        let text = format!("s\r\n{text}");
        let options = CsvOptions::default();
        let mut reader = RecordReader::new(text.as_bytes(), ImportFormat::Csv, options, Vec::new());
        reader.read().unwrap();
        assert_eq!(reader.read().is_ok(), is_valid, "{text}");
    }
}

#[test]
fn the_deepest_item_can_be_imported_from_ion() {
    let nest = |inner, _| json!({ "M": { "a": inner } });
    let item = (0..32).fold(json!({ "SS": ["a"] }), nest)["M"].take();
    let (mut text, stored) = (String::new(), StoredItem::new(0, item.to_string()));
    ExportFormat::Ion.write_item(&mut text, &stored).unwrap();
    assert_eq!(
        read(ImportFormat::Ion, CsvOptions::default(), &text),
        [item]
    );
}

#[test]
fn an_endless_record_is_an_error() {
    for format in [
        ImportFormat::Csv,
        ImportFormat::DynamodbJson,
        ImportFormat::Ion,
    ] {
        let input = io::BufReader::new(io::repeat(b'a'));
        let mut reader = RecordReader::new(input, format, CsvOptions::default(), Vec::new());
        assert!(reader.read().is_err());
    }
}
