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

# (row, figure) -> its label in the README
HEADLINES = {
    ("start", "start to first acknowledged record"): "Broker: start to first record",
    ("start", "idle memory"): "Broker: idle memory",
    ("small-10-page-cache", "rate"): "Broker: single records, page cache",
    ("small-10-synced", "rate"): "Broker: single records, synced to disk",
    ("connect-nginx", "rate per CPU second"): "Connectors: parsing nginx logs, per core",
    ("capture-postgresql", "rate"): "Connectors: PostgreSQL capture",
    ("streams-count", "rate"): "Streams: windowed count",
    ("streams-process", "bids"): "Streams: a Python function with state",
    ("events-append-1", "events appended one at a time, 1 client"): "Event store: appends, 1 writer",
    ("events-append-32", "events appended one at a time, 32 clients"): "Event store: appends, 32 writers",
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
    by_key = {(result["row"], result["name"].rpartition(": ")[2]): result for result in results}
    chosen = [(label, by_key[key]) for key, label in HEADLINES.items()]
    rows = [
        (label, value(result, "moldau"), value(result, "peer"), result["against"], f"`{result['row']}`")
        for label, result in chosen
    ]
    return table(("", "Moldau", "Peer", "Which peer", "Row"), rows)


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
