"""Writes the figures of bench/results.json into the docs: `python -m bench.report`.

All figures go to docs/internals/benchmarks.md and a few to the README, each between two marker lines.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.figures import APACHE_KAFKA

ROOT = Path(__file__).parent.parent
RESULTS = ROOT / "bench" / "results.json"
BEGIN, END = "<!-- figures: python -m bench.report -->", "<!-- end of figures -->"

Result = Mapping[str, Any]

# (name, mode) of a figure -> its label in the README
HEADLINES = {
    ("start to first acknowledged record", "page-cache"): "start to first acknowledged record",
    ("idle memory", "page-cache"): "idle memory",
    ("small produce, 10 connections: rate", "page-cache"): "single records, acknowledged from the page cache",
    ("small produce, 10 connections: rate", "synced"): "single records, acknowledged after a sync to disk",
}


def section(result: Result) -> str:
    if result["against"] != APACHE_KAFKA:
        return f"Peer: {result['against']}"
    return f"Peer: {APACHE_KAFKA}, {'three nodes' if 'nodes-3' in result['row'] else 'one node'}"


def all_figures(results: Sequence[Result]) -> str:
    """A count of the targets that were met, then one table for each peer."""
    verdicts = [result["met"] for result in results if result["met"] is not None]
    parts = [f"{sum(verdicts)} of {len(verdicts)} targets are met."]
    head = ("row", "figure", "Moldau", "peer", "ratio", "target", "met", "spread", "JIT", "rounds", "date")
    for title in dict.fromkeys(map(section, results)):
        parts += [f"### {title}", table(head, [cells(each) for each in results if section(each) == title])]
    return "\n\n".join(parts)


def cells(result: Result) -> tuple[str, ...]:
    bounds = []
    if result["target"] is not None:
        bounds.append(f"{'≥' if result['better'] == 'higher' else '≤'} {result['target']}")
    if result["limit"] is not None:
        bounds.append(f"Moldau < {result['limit']} {result['unit']}")
    return (
        f"`{result['row']}`",
        result["name"].rpartition(": ")[2],
        value(result, "moldau"),
        value(result, "peer"),
        "" if result["ratio"] is None else f"{result['ratio']:.2f}",
        ", ".join(bounds),
        {True: "yes", False: "**no**", None: ""}[result["met"]],
        f"{result['spread']:.0%}",
        "" if result["jit_cores"] is None else f"{result['jit_cores']:.0%}",
        str(result["rounds"]),
        result["date"],
    )


def headlines(results: Sequence[Result]) -> str:
    by_key = {(result["name"], result["mode"]): result for result in results}
    chosen = [(label, by_key[key]) for key, label in HEADLINES.items()]
    rows = [(label, value(each, "moldau"), value(each, "peer"), f"`{each['row']}`") for label, each in chosen]
    return table(("", "Moldau", APACHE_KAFKA, "row"), rows)


def value(result: Result, side: str) -> str:
    """Three significant digits: the rounds differ by more than that."""
    if result[side] is None:
        return ""
    rounded = float(f"{result[side]:.3g}")
    return f"{rounded:{',.0f' if rounded >= 100 else 'g'}} {result['unit']}"


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def with_figures(page: str, figures: str) -> str:
    """The page with the text between its markers replaced. Raises ValueError if it has no markers."""
    before, begin, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page lacks the markers {BEGIN} and {END}")
    return f"{before}{BEGIN}\n\n{figures}\n\n{END}{after}"


def pages() -> dict[Path, str]:
    """The pages as they should be for the stored results."""
    results = json.loads(RESULTS.read_text())
    figures = {ROOT / "docs" / "internals" / "benchmarks.md": all_figures, ROOT / "README.md": headlines}
    return {path: with_figures(path.read_text(), render(results)) for path, render in figures.items()}


def merged(stored: Sequence[Result], measured: Sequence[Result]) -> list[Result]:
    """`stored` with the measured figures replaced in place, and new ones at the end."""
    return list({(result["row"], result["name"]): result for result in (*stored, *measured)}.values())


def save(measured: Sequence[Result]) -> None:
    """Store these figures, keep the others, and update the pages."""
    RESULTS.write_text(json.dumps(merged(json.loads(RESULTS.read_text()), measured), indent=2) + "\n")
    for path, text in pages().items():
        path.write_text(text)


if __name__ == "__main__":
    save([])
