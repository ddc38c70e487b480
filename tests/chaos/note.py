"""Keeps the figures of a run in README.md beside this file: `note.py target/chaos/PID/report.json`."""

import collections
import json
import pathlib
import re
import sys

README = pathlib.Path(__file__).parent / "README.md"
BEGIN, END = "<!-- run: written by tests/chaos/note.py -->\n", "<!-- /run -->"


def counts(kinds):
    """By status and name of the error; its message is in the report."""
    short = collections.Counter()
    for kind, count in kinds.items():
        short[re.sub(r"(\d{3} \w+): .*", r"\1", kind)] += count
    return "; ".join(f"{count:,} x {kind}" for kind, count in sorted(short.items())) or "none"


def seconds(value):
    return "-" if value is None else f"{value:.2f}"


def markdown(result):
    """Requests, failures by kind, the longest time without a response for each fault, and the peak against the
    limit."""
    lines = [
        f"{result['seconds']:.0f} s, {result['requests']:,} invocations: {counts(result['kinds'])}.",
        "",
        f"- Concurrency of the limited function: peak {result['peak']} of {result['reserved']} reserved, over"
        f" {result['runs_of_limited']:,} runs.",
        f"- Functions: {result['acknowledged_functions']} acknowledged, {len(result['lost_functions'])} lost;"
        f" {result['wrong_answers']} wrong answers.",
        f"- Histories: {result['history_operations']:,} operations on {result['histories']} names,"
        f" {len(result['not_linearizable'])} not linearizable.",
        f"- Promises broken: {'; '.join(result['broken']) or 'none'}.",
        "",
        "The longest time without a good answer is that of the worst stream; throttles are those of the limited function.",
        "",
        "| fault | requests | throttled | failed | longest without an answer, s | peak | writes resumed after, s |",
        "|---|---|---|---|---|---|---|",
    ]
    for line in result["faults"]:
        cells = [
            f"{line['fault']} {line['note']}".strip(),
            line["requests"],
            line["throttled"],
            counts(line["failed"]),
            seconds(max(line["blackout_s"].values())),
            line["peak"],
            seconds(line["writes_resumed_s"]),
        ]
        lines.append("| " + " | ".join(str(cell).replace("|", "/") for cell in cells) + " |")
    return "\n".join(lines) + "\n"


def main():
    result = json.loads(pathlib.Path(sys.argv[1]).read_text())
    before, rest = README.read_text().split(BEGIN)
    README.write_text(before + BEGIN + markdown(result) + END + rest.split(END)[1])


if __name__ == "__main__":
    main()
