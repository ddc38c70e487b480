//! Checks of the Markdown documents.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::architecture::root;

/// Collects the Markdown files below `dir`, without the files of builds and package managers.
fn markdown_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.') && name != "target" && name != "node_modules" {
                markdown_files(&path, found);
            }
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
}

/// Returns the lines of a Markdown text that are not in a code block.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the anchors of the headings, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let retained = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        let anchor: String = title.chars().filter(retained).collect();
        let anchor = anchor.replace(' ', "-");
        let numbered = (1..).map(|n| format!("{anchor}-{n}"));
        let mut names = std::iter::once(anchor.clone()).chain(numbered);
        let free = names.find(|name| !anchors.contains(name));
        anchors.extend(free);
    }
    anchors
}

/// Returns the targets of the links within the repository.
fn links(text: &str) -> Vec<String> {
    let is_local = |target: &&str| !target.contains("://") && !target.starts_with("mailto:");
    prose(text)
        .flat_map(|line| {
            let without_code: String = line.split('`').step_by(2).collect();
            let targets = without_code.split("](").skip(1);
            let targets = targets.filter_map(|rest| rest.split([')', ' ']).next());
            let local = targets.filter(is_local).map(str::to_owned);
            local.collect::<Vec<_>>()
        })
        .collect()
}

#[test]
fn links_and_anchors_are_found_outside_of_code() {
    let text = "# A `b`, c\n## A b c\n[x](a.md#b) `[y](no)` [`z`](#c \"t\") [w](https://w)\n\
                ```\n# no\n[v](no)\n```\n";
    assert_eq!(links(text), ["a.md#b", "#c"]);
    let expected = ["a-b-c", "a-b-c-1"].map(str::to_owned);
    assert_eq!(anchors(text), BTreeSet::from(expected));
}

#[test]
fn links_in_documents_lead_to_files_and_headings() {
    let mut files = Vec::new();
    markdown_files(&root(), &mut files);
    let mut broken = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        for link in links(&text) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => file.clone(),
                path => file.with_file_name(path),
            };
            let is_there = match anchor {
                "" => target.exists(),
                anchor => std::fs::read_to_string(&target)
                    .is_ok_and(|text| anchors(&text).contains(anchor)),
            };
            if !is_there {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The site has only the pages in `SUMMARY.md`. The index lists the ADRs through their own index.
#[test]
fn each_page_is_in_the_summary_and_in_the_index() {
    let docs = root().join("docs").canonicalize().unwrap();
    let mut pages = Vec::new();
    markdown_files(&docs, &mut pages);
    pages.retain(|page| *page != docs.join("SUMMARY.md") && *page != docs.join("README.md"));
    for lists in [
        &["SUMMARY.md"][..],
        &["README.md", "internals/adr/README.md"],
    ] {
        let mut listed = BTreeSet::new();
        for list in lists.iter().map(|list| docs.join(list)) {
            let targets = links(&std::fs::read_to_string(&list).unwrap());
            listed.extend(targets.iter().map(|target| list.with_file_name(target)));
        }
        let missing: Vec<_> = pages
            .iter()
            .filter(|page| !listed.contains(*page))
            .collect();
        assert!(missing.is_empty(), "docs/{} lacks {missing:?}", lists[0]);
    }
}
