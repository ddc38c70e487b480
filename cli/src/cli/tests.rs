//! Generates the pages of `docs/reference` from clap's definitions and the roles' sample files.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};
use hearth_node::config::DocumentedOptions as _;

use super::Cli;

/// The text of a page before this line is written by hand.
const MARKER: &str = "<!-- The rest of this page is written by `make fix`. -->\n";

/// Converts plain text to Markdown: flags and patterns become code, and paths of pages links.
fn markdown(text: &str) -> String {
    let convert = |word: &str| {
        let core = word.trim_start_matches('(');
        let core = core.trim_end_matches([')', '.', ',', ';', ':']);
        let converted = match core.strip_prefix("docs/") {
            Some(page) => format!("[{page}](../{page})"),
            None if core.starts_with("--") || core.contains(['<', '*', '_']) => format!("`{core}`"),
            None => return word.to_owned(),
        };
        word.replacen(core, &converted, 1)
    };
    let parts = text.split('`').enumerate().map(|(index, part)| {
        let is_code = index % 2 == 1;
        if is_code {
            return part.to_owned();
        }
        part.split(' ').map(convert).collect::<Vec<_>>().join(" ")
    });
    parts.collect::<Vec<_>>().join("`")
}

fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "\n| {} |\n|{}\n",
        head.join(" | "),
        "---|".repeat(head.len())
    );
    for row in rows {
        let cells = row
            .iter()
            .map(|cell| cell.replace('|', "\\|").replace('\n', " "));
        writeln!(text, "| {} |", cells.collect::<Vec<_>>().join(" | ")).unwrap();
    }
    text
}

/// Returns a help text with its final period, which clap removes.
fn sentences(help: Option<&clap::builder::StyledStr>) -> String {
    let help = help.expect("a help text").to_string();
    let help = match help.split_once(" [default: ") {
        Some((text, default)) => format!("{text} Default: {}", default.trim_end_matches(']')),
        None => help,
    };
    format!("{}.", markdown(help.trim_end_matches('.')))
}

fn argument_row(arg: &Arg) -> Vec<String> {
    let help = arg.get_long_help().or_else(|| arg.get_help());
    assert!(help.is_some(), "{arg} has no help text");
    let mut text = sentences(help);
    if arg.get_action().takes_values() {
        for value in arg.get_possible_values() {
            let help = value
                .get_help()
                .map_or(String::new(), |help| format!(": {}", sentences(Some(help))));
            write!(text, "<br>`{}`{help}", value.get_name()).unwrap();
        }
        let defaults = arg
            .get_default_values()
            .iter()
            .map(|value| value.to_str().unwrap());
        let defaults = defaults.collect::<Vec<_>>().join(",");
        if !defaults.is_empty() {
            write!(text, "<br>Default: `{defaults}`.").unwrap();
        }
    }
    if let Some(variable) = arg.get_env() {
        write!(text, "<br>Environment variable: `{}`.", variable.display()).unwrap();
    }
    let short = arg
        .get_short()
        .map_or(String::new(), |short| format!("`-{short}`, "));
    vec![format!("{short}`{arg}`"), text]
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|one| !one.is_hide_set())
}

fn subcommand_table(command: &Command) -> String {
    let row = |one: &Command| {
        let name = one.get_bin_name().unwrap();
        vec![
            format!("[`{name}`](#{})", name.replace(' ', "-")),
            sentences(one.get_about()),
        ]
    };
    table(
        &["Command", "Description"],
        &subcommands(command).map(row).collect::<Vec<_>>(),
    )
}

/// Returns the section of a command, followed by those of its subcommands.
fn command_section(command: &Command) -> String {
    let name = command.get_bin_name().unwrap();
    let level = "#".repeat(name.split(' ').count());
    let about = sentences(command.get_long_about().or_else(|| command.get_about()));
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    let usage = usage.collect::<Vec<_>>().join("\n");
    let mut text = format!("\n{level} {name}\n\n{about}\n\n```text\n{usage}\n```\n");
    let arguments = command.get_arguments();
    let arguments = arguments.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help");
    let rows: Vec<_> = arguments.map(argument_row).collect();
    text += &table(&["Argument", "Description"], &rows);
    if let Some(examples) = command.get_after_help() {
        write!(text, "\n```text\n{examples}\n```\n").unwrap();
    }
    text += &subcommand_table(command);
    text.extend(subcommands(command).map(command_section));
    text
}

fn commands() -> String {
    let mut hearth = Cli::command().disable_help_subcommand(true);
    hearth.build();
    let mut text = subcommand_table(&hearth);
    text.extend(subcommands(&hearth).map(command_section));
    text
}

/// Returns the TOML of a line that is commented out, or `None` for any other line.
fn commented_out(line: &str) -> Option<&str> {
    let text = line.strip_prefix("# ")?;
    text.parse::<toml::Table>().is_ok().then_some(text)
}

/// Converts the lines between two blank lines of a sample file. A comment describes the table or
/// the options below it. Entries with names that the operator chooses are examples.
///
/// `known` has the descriptions so far, by top-level table and option, because the samples do not
/// repeat their comments.
fn option_section(role: &str, block: &str, known: &mut BTreeMap<String, String>) -> String {
    let mut group = role;
    let (mut text, mut comment) = (String::new(), Vec::new());
    let mut rows: Vec<Vec<String>> = Vec::new();
    let is_option =
        |line: &&str| !commented_out(line).is_some_and(|toml| toml.starts_with(['[', '"']));
    for line in block.lines().take_while(is_option) {
        let unset = commented_out(line);
        if let (None, Some(words)) = (unset, line.strip_prefix("# ")) {
            comment.push(words);
            continue;
        }
        let description = markdown(&std::mem::take(&mut comment).join(" "));
        let Some((key, value)) = unset.unwrap_or(line).split_once(" = ") else {
            assert!(rows.is_empty(), "{line} needs a blank line before it");
            group = line.split(['[', ']', '.']).nth(1).unwrap();
            write!(text, "\n### {role}: `{line}`\n").unwrap();
            if !description.is_empty() {
                write!(text, "\n{description}\n").unwrap();
            }
            continue;
        };
        let repeated = format!(" Default {}.", value.trim_matches('"'));
        let name = format!("{group}.{key}");
        let previous = rows.last().map(|row| &row[2]);
        let description = match known.get(&name).or(previous) {
            Some(earlier) if description.is_empty() => earlier.clone(),
            _ => description.trim_end_matches(&repeated).to_owned(),
        };
        known.insert(name, description.clone());
        let [default, description] = match unset {
            Some(_) => [
                "not set".to_owned(),
                format!("{description} Example: `{value}`"),
            ],
            None => [format!("`{value}`"), description],
        };
        rows.push(vec![format!("`{key}`"), default, description]);
    }
    text += &table(&["Option", "Default", "Description"], &rows);
    if !comment.is_empty() {
        write!(text, "\n{}\n", markdown(&comment.join(" "))).unwrap();
    }
    let example = block.lines().skip_while(is_option);
    let example: Vec<_> = example
        .map(|line| commented_out(line).unwrap_or(line))
        .collect();
    if !example.is_empty() {
        write!(text, "\n```toml\n{}\n```\n", example.join("\n")).unwrap();
    }
    text
}

fn options() -> String {
    let (mut text, mut known) = (String::new(), BTreeMap::new());
    for (role, sample) in [
        ("Controller", hearth_controller::Options::SAMPLE),
        ("Worker", hearth_worker::Options::SAMPLE),
        ("Gateway", hearth_gateway::Options::SAMPLE),
        ("Storage", hearth_storage::node::NodeOptions::SAMPLE),
    ] {
        write!(text, "\n## {role}\n").unwrap();
        text.extend(
            sample
                .split("\n\n")
                .map(|block| option_section(role, block, &mut known)),
        );
    }
    text
}

#[test]
fn reference_pages_have_the_commands_and_the_options_that_work() {
    for (page, generated) in [("commands.md", commands()), ("options.md", options())] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../docs/reference")
            .join(page);
        let text = std::fs::read_to_string(&path).unwrap();
        let (introduction, current) = text.split_once(MARKER).unwrap();
        if std::env::var_os("HEARTH_WRITE").is_some() {
            std::fs::write(&path, format!("{introduction}{MARKER}{generated}")).unwrap();
        } else {
            assert!(
                current == generated,
                "docs/reference/{page} is stale: run `make fix`"
            );
        }
    }
}
