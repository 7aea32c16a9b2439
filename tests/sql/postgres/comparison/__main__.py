"""Compares Moldau with a live PostgreSQL, and prints the reduced differences grouped by cause."""

from __future__ import annotations

import argparse
import logging
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import count, islice

from tests.sql.postgres.comparison.corpus import queries_of
from tests.sql.postgres.comparison.engines import live_postgresql, moldau_in_process
from tests.sql.postgres.comparison.generator import generate
from tests.sql.postgres.comparison.verdicts import SILENT, Comparison, Finding, Verdict


def main() -> int:
    options = _options()
    logging.disable(logging.WARNING)  # the idle broker warns whenever the machine is busy
    counts: Counter[Verdict] = Counter()
    causes = defaultdict(list)
    with live_postgresql() as postgresql, moldau_in_process(options.dialect) as moldau:
        check = _check_written if options.sql or options.corpus else _check_generated
        for finding, cause, query in check(Comparison(postgresql, moldau), options):
            counts[finding.verdict] += 1
            if finding.verdict in (*SILENT, Verdict.REJECTED, Verdict.INVALID):
                causes[finding.verdict, cause].append(f"    {query}\n    {finding.detail:.450}")
    for verdict in Verdict:
        groups = [examples for (kind, _), examples in causes.items() if kind is verdict]
        for examples in sorted(groups, key=len, reverse=True)[: options.causes]:
            print(f"{len(examples)} x {verdict.value}\n{min(examples, key=len)}")
    print(f"{counts.total()} queries:", ", ".join(f"{counts[verdict]} {verdict.value}" for verdict in Verdict))
    return int(any(counts[verdict] for verdict in SILENT))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.sql.postgres.comparison", description=__doc__)
    parser.add_argument("sql", nargs="*", help="queries to compare instead of generated ones")
    parser.add_argument("--corpus", help="compare the queries of this file instead, such as 'reporting'")
    parser.add_argument("--zone", default="Europe/Prague", help="the time zone of queries that are not generated")
    parser.add_argument("--count", type=int, default=300, help="the number of generated queries")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--only", default="", help="run only generated queries that match this regular expression")
    parser.add_argument("--causes", type=int, default=30, help="the number of causes to print for each verdict")
    parser.add_argument("--dialect", default="postgres", choices=("postgres", "duckdb"))
    return parser.parse_args()


def _check_written(comparison: Comparison, options: argparse.Namespace) -> Iterator[tuple[Finding, str, str]]:
    """Yield the finding, the cause and the text of each given query."""
    for query in options.sql or queries_of(options.corpus):
        yield comparison.check(query, options.zone), query, query


def _check_generated(comparison: Comparison, options: argparse.Namespace) -> Iterator[tuple[Finding, str, str]]:
    """Yield the finding, the cause and the reduced text of each generated query.

    The cause is the error's message, or else the outermost construct that remains after the reduction.
    """
    seeds = (seed for seed in count(options.seed) if re.search(options.only, generate(seed)[0].sql))
    for seed in islice(seeds, options.count):
        query, zone = generate(seed)
        finding = comparison.check_generated(query, zone)
        if finding.verdict in SILENT:
            query = comparison.reduce(query, zone)
            finding = comparison.check_generated(query, zone)
        if finding.verdict in (Verdict.NAMES, Verdict.TYPES, Verdict.VALUES):
            cause = next(iter(query.constructs()), query.sql)
        else:
            cause = re.sub(r"\d+|['\"].*['\"]", "", finding.detail)[:70]
        yield finding, cause, f"{query.sql} -- seed {seed}, {zone}"


if __name__ == "__main__":
    sys.exit(main())
