"""Writes the figures of bench/results.json into the docs: `python -m bench.report`.

The figures that have a target go to docs/internals/benchmarks.md and a few to the README, each between two marker
lines. With `--all`, the command prints every figure instead.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.chart import Mark, chart
from bench.figures import APACHE_KAFKA

ROOT = Path(__file__).parent.parent
RESULTS = ROOT / "bench" / "results.json"
PAGE = ROOT / "docs" / "internals" / "benchmarks.md"
CHART = ROOT / "docs" / "images" / "benchmarks.svg"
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


def key_of(result: Result) -> tuple[str, str]:
    return result["row"], result["name"].rpartition(": ")[2]


def section(result: Result) -> str:
    if result["peer"] is None:
        return "none"
    if result["against"] != APACHE_KAFKA:
        return str(result["against"])
    return f"{APACHE_KAFKA}, {'three nodes' if 'nodes-3' in result['row'] else 'one node'}"


def ratio_chart(results: Sequence[Result]) -> str:
    """Every ratio; inverted where less is better."""
    lanes: dict[str, list[Mark]] = {}
    for result in results:
        if ratio := result["ratio"]:
            advantage = ratio if result["better"] == "higher" else 1 / ratio
            mark = Mark(", ".join(key_of(result)), advantage, result["met"] is False)
            lanes.setdefault(section(result), []).append(mark)
    return chart(dict(sorted(lanes.items(), key=lambda lane: lane[0].lower())))


def page_figures(results: Sequence[Result]) -> str:
    """Return the chart of all ratios, and compact tables of the figures that have a target."""
    targeted = [result for result in results if result["target"] is not None or result["limit"] is not None]
    head = ("figure", "Moldau", "ratio (spread)", "target")
    image = f"![All ratios, by peer, including figures without a target.](../images/{CHART.name})"
    return "\n\n".join([image, "## Targets", tables_by_peer(targeted, head, compact_cells)])


def all_figures(results: Sequence[Result]) -> str:
    """Return tables of all figures, with the conditions under which they were measured."""
    head = ("row", "figure", "Moldau", "peer", "ratio", "target", "met", "spread", "JIT", "rounds", "commit", "limit")
    return tables_by_peer(results, head, cells)


def tables_by_peer(results: Sequence[Result], head: Sequence[str], cells_of: Callable[[Result], Sequence[str]]) -> str:
    """Return a count of the targets that were met, then one table for each peer."""
    verdicts = [result["met"] for result in results if result["met"] is not None]
    parts = [f"{sum(verdicts)} of {len(verdicts)} targets are met."]
    for title in dict.fromkeys(map(section, results)):
        rows = [cells_of(result) for result in results if section(result) == title]
        parts += [f"### Peer: {title}", table(head, rows)]
    return "\n\n".join(parts)


def verdict(result: Result) -> tuple[str, str, str]:
    """The ratio, the target, and whether it is met."""
    bounds = []
    if result["target"] is not None:
        bounds.append(f"{'≥' if result['better'] == 'higher' else '≤'} {result['target']}")
    if result["limit"] is not None:
        bounds.append(f"Moldau < {result['limit']} {result['unit']}")
    ratio = "" if result["ratio"] is None else f"{result['ratio']:.2f}"
    met = {True: "yes", False: "**no**", None: ""}[result["met"]]
    return ratio, ", ".join(bounds), met


def ceiling(result: Result) -> str:
    return f"{value(result, 'ceiling')}: {result['ceiling_of']}" if result.get("ceiling") else ""


def cells(result: Result) -> tuple[str, ...]:
    return (
        f"`{result['row']}`",
        key_of(result)[1],
        value(result, "moldau"),
        value(result, "peer"),
        *verdict(result),
        f"{result['spread']:.0%}",
        "" if result["jit_cores"] is None else f"{result['jit_cores']:.0%}",
        str(result["rounds"]),
        result["commit"],
        ceiling(result),
    )


def compact_cells(result: Result) -> tuple[str, ...]:
    row, figure = key_of(result)
    ratio, target, _ = verdict(result)
    return (
        f"`{row}`: {figure}",
        value(result, "moldau"),
        f"{ratio} ({result['spread']:.0%})".lstrip(),
        f"{target} **missed**" if result["met"] is False else target,
    )


def headlines(results: Sequence[Result]) -> str:
    by_key = {key_of(result): result for result in results}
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
    figures = {PAGE: page_figures, ROOT / "README.md": headlines}
    texts = {path: with_figures(path.read_text(), render(results)) for path, render in figures.items()}
    return {**texts, CHART: ratio_chart(results)}


def merged(stored: Sequence[Result], measured: Sequence[Result]) -> list[Result]:
    """`stored` with the measured rows replaced in place, and new ones at the end."""
    new = {result["row"] for result in measured}
    rows = dict.fromkeys(result["row"] for result in (*stored, *measured))
    return [result for row in rows for result in (measured if row in new else stored) if result["row"] == row]


def rows_at(commit: str | None) -> set[str]:
    """The rows whose stored figures are from this commit."""
    return {result["row"] for result in json.loads(RESULTS.read_text()) if commit and result.get("commit") == commit}


def save(measured: Sequence[Result]) -> None:
    """Store these figures, keep the others, and update the pages."""
    RESULTS.write_text(json.dumps(merged(json.loads(RESULTS.read_text()), measured), indent=2) + "\n")
    for path, text in pages().items():
        path.write_text(text)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="Write the stored benchmark figures into the docs.")
    parser.add_argument("--all", action="store_true", help="print every stored figure, and change no file")
    if parser.parse_args(arguments).all:
        print(all_figures(json.loads(RESULTS.read_text())))
    else:
        save([])


if __name__ == "__main__":
    main()
