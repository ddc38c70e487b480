"""Each `hearth` command that the documentation, the chart or a message names exists, with its options."""

import dataclasses
import functools
import os
import pathlib
import re

import pytest

from support.harness import ROOT, run_hearth

SUFFIXES = {".md", ".rs", ".ts", ".tsx", ".toml", ".yaml", ".yml", ".tpl", ".txt", ".sh", ".service", ".proto"}
NOT_SOURCES = {"target", "node_modules", "dist", "corpus"}
# A command starts a code span, a line, a string or a list of words, or follows `sudo`, `--` or an operator of the shell.
# "hearth" in a sentence, as the name of a release or as an argument does not.
START = re.compile(
    r"""(?:[`"'>\[]|\$\(|^[ \t]*(?:[$#] |//[/!]? +)?|(?:sudo|--|&&|\||exec|[Rr]un|:) +|ExecStart=)(?:[\w./-]*(?:bin|demo|release)/)?hearth,? +""",
    re.MULTILINE,
)
END = re.compile(r"""[`;|&<#)\n]|\\n|  | -- |[.:](?:\s|$)|"[,;)]|"$|'[ ,.]""")
WORD = re.compile(r"[a-z][a-z0-9-]*")


@dataclasses.dataclass
class Command:
    # The options, and whether each takes a value.
    options: dict[str, bool]
    has_subcommands: bool
    has_arguments: bool


@functools.cache
def command(*path):
    """The command as its help describes it, or None. `hearth help` also knows the hidden commands."""
    done = run_hearth("help", *path, check=False)
    if done.returncode != 0:
        return None
    options = re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)( <\S+)?(?:  |$)", done.stdout, re.MULTILINE)
    sections = done.stdout.splitlines()
    return Command({name: bool(value) for name, value in options}, "Commands:" in sections, "Arguments:" in sections)


def mentions(text):
    """The words after each `hearth` that starts a command."""
    text = re.sub(r"\\+\n\s*", "", text)
    text = re.sub(r"\{\{.*?\}\}", "VALUE", text)
    # A code span may continue on the next line of a paragraph or a comment.
    text = re.sub(r"(`(?:sudo )?hearth\b[^`\n]*)\n\s*(?://[/!]?|#)? *(?=[^`\n]*`)", r"\1 ", text)
    for start in START.finditer(text):
        rest = END.split(text[start.end() : start.end() + 400], maxsplit=1)[0]
        yield [word.strip("[],\"'") for word in rest.split()]


def problem(words):
    """The reason why the words are not a command, or None."""
    path, is_value = (), False
    for word in words:
        current = command(*path)
        if option := re.match(r"--[a-z][\w-]*", word):
            if option[0] not in current.options:
                return f"`{' '.join(['hearth', *path])}` has no option {option[0]}"
            is_value = current.options[option[0]] and "=" not in word
        elif is_value or word.startswith("-"):
            is_value = not is_value
        elif not WORD.fullmatch(word):
            # A placeholder for a subcommand hides whose options follow.
            if current.has_subcommands and not current.has_arguments:
                return None
        elif current.has_subcommands and command(*path, word):
            path += (word,)
        elif not current.has_arguments:
            return f"`{' '.join(['hearth', *path])}` has no command {word}"
        elif path == ("exec",):
            return None
    return None


def read(path):
    """The text of a file. Outside the CLI, a Rust string that starts with "hearth" is the name of a table or a key."""
    text = path.read_text()
    if path.suffix == ".rs" and "cli" not in path.relative_to(ROOT).parts:
        return re.sub("[\"']hearth ", '"', text)
    return text


def sources():
    for folder, folders, files in os.walk(ROOT):
        folders[:] = [one for one in folders if one not in NOT_SOURCES and not one.startswith(".")]
        yield from (path for file in files if (path := pathlib.Path(folder, file)).suffix in SUFFIXES)


@pytest.mark.parametrize(
    "text, expected",
    [
        ("Run `hearth drain 3 --wait`.", None),
        ("Run `hearth nodes drain ID --wait`.", "`hearth nodes` has no command drain"),
        ("Run `hearth\n/// nodez`.", "`hearth` has no command nodez"),
        ("sudo hearth up --workers 2 \\\n  --fast", "`hearth up` has no option --fast"),
        ('bail!("run `hearth ca \\\n    renew`")', "`hearth ca` has no command renew"),
        ("command: [hearth, kubernetes-secrets, --id, x]", "`hearth kubernetes-secrets` has no option --id"),
        ("hearth exec -- sam deploy --guided", None),
    ],
)
def test_a_wrong_command_is_found(text, expected):
    assert [problem(words) for words in mentions(text)] == [expected]


def test_each_named_command_exists():
    found = [(path, words) for path in sources() for words in mentions(read(path))]
    assert len(found) > 500
    wrong = [f"{path.relative_to(ROOT)}: {why}: {' '.join(words)}" for path, words in found if (why := problem(words))]
    assert not wrong, "\n".join(wrong)
