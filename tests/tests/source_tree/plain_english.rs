//! Comments and names of functions are plain English: the first words name the thing. None opens
//! with a clause such as "Who ..." or "What ...".

use std::collections::BTreeMap;
use std::path::Path;

/// The words that open a clause instead of naming the thing.
const CLAUSES: [&str; 7] = [
    "What", "Whatever", "Which", "Who", "Whoever", "Whom", "Whose",
];

/// The first words of the comment blocks of a file. A block is a run of comment lines.
fn openings(text: &str) -> impl Iterator<Item = &str> {
    let mut in_comment = false;
    text.lines().filter_map(move |line| {
        let line = line.trim_start();
        let comment = ["///", "//!", "//"]
            .iter()
            .find_map(|m| line.strip_prefix(m));
        let is_first = comment.is_some() && !in_comment;
        in_comment = comment.is_some();
        comment.filter(|_| is_first)?.split_whitespace().next()
    })
}

#[test]
fn a_block_of_comment_lines_has_one_opening() {
    let text = "//! A b\n//! C\n\nuse x; // What\n    /// Who d\n    fn f() {}\n// E\n";
    assert_eq!(openings(text).collect::<Vec<_>>(), ["A", "Who", "E"]);
}

/// Calls `read` with the folder and the text of each Rust file that is not generated.
fn walk(dir: &Path, read: &mut impl FnMut(&Path, &str)) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap();
        if path.is_dir() {
            if !name.starts_with('.') && name != "target" {
                walk(&path, read);
            }
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            if !text.lines().take(5).any(|line| line.contains("@generated")) {
                read(dir, &text);
            }
        }
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn comments_name_the_thing_first() {
    let mut found = BTreeMap::<_, usize>::new();
    walk(root(), &mut |folder, text| {
        let clauses = openings(text).filter(|word| CLAUSES.contains(word));
        *found.entry(folder.to_owned()).or_default() += clauses.count();
    });
    found.retain(|_, count| *count > 0);
    assert!(
        found.is_empty(),
        "comments that open with a clause, by folder: {found:?}"
    );
}

#[test]
fn functions_name_the_thing_first() {
    let clauses = ["who_", "what_", "whose_", "whoever_", "whatever_"];
    let mut found = Vec::new();
    walk(root(), &mut |_, text| {
        let names = text.split("fn ").skip(1);
        let names = names.filter_map(|rest| rest.split(['(', '<']).next());
        let opened = names.filter(|name| clauses.iter().any(|word| name.starts_with(word)));
        found.extend(opened.map(str::to_owned));
    });
    assert!(
        found.is_empty(),
        "functions whose name opens with a clause: {found:?}"
    );
}
