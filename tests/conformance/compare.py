"""Two transcripts compared, and the table of what may differ.

`deviations.json` is that table: rows with the first column of a row of docs/internals/deviations.md, a reason, and the
exact places with both values. A difference that no row has, a row whose difference is gone, and a row that the document
does not have, all fail.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

TABLE = Path(__file__).with_name("deviations.json")
DOCUMENT = Path(__file__).parents[2] / "docs" / "internals" / "deviations.md"
ABSENT = "<absent>"


class Difference(NamedTuple):
    """One place of one scenario's answers, and what each broker has there."""

    scenario: str
    at: str
    kafka: Any
    moldau: Any

    def __str__(self) -> str:
        return f"{self.at}\n    Kafka:  {json.dumps(self.kafka)}\n    Moldau: {json.dumps(self.moldau)}"


class Row(NamedTuple):
    """One known deviation: `what` is the row of docs/internals/deviations.md that says the same in words."""

    what: str
    reason: str
    differs: tuple[Difference, ...]


def differences(scenario: str, kafka: Any, moldau: Any, at: str = "") -> Iterator[Difference]:
    """Every leaf that differs. A missing element or field is one difference, not one per leaf below it."""
    if isinstance(kafka, dict) and isinstance(moldau, dict):
        for key in dict.fromkeys((*kafka, *moldau)):
            below = f"{at}.{key}" if at else str(key)
            yield from differences(scenario, kafka.get(key, ABSENT), moldau.get(key, ABSENT), below)
    elif isinstance(kafka, list) and isinstance(moldau, list):
        for index in range(max(len(kafka), len(moldau))):
            theirs = kafka[index] if index < len(kafka) else ABSENT
            ours = moldau[index] if index < len(moldau) else ABSENT
            yield from differences(scenario, theirs, ours, f"{at}[{index}]")
    elif type(kafka) is not type(moldau) or kafka != moldau:
        yield Difference(scenario, at, kafka, moldau)


@cache
def table() -> tuple[Row, ...]:
    rows = json.loads(TABLE.read_text(encoding="utf-8"))
    return tuple(
        Row(row["what"], row["reason"], tuple(Difference(**difference) for difference in row["differs"]))
        for row in rows
    )


def prune(gone: Iterable[Difference]) -> None:
    """Take entries out of the table, and rows that have none left. One entry per line: changes read well."""
    left_out = list(gone)
    rows = [(row, [each for each in row.differs if each not in left_out]) for row in table()]
    texts = [
        f' {{"what": {_json(row.what)},\n  "reason": {_json(row.reason)},\n  "differs": [\n   '
        + ",\n   ".join(_json(entry._asdict()) for entry in entries)
        + "\n  ]}"
        for row, entries in rows
        if entries
    ]
    TABLE.write_text("[\n" + ",\n".join(texts) + "\n]\n", encoding="utf-8")
    table.cache_clear()


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def documented() -> frozenset[str]:
    """The first column of the tables in docs/internals/deviations.md."""
    lines = DOCUMENT.read_text(encoding="utf-8").splitlines()
    return frozenset(line.split("|")[1].strip() for line in lines if line.startswith("| "))


def known(scenario: str) -> list[Difference]:
    """What the table lists for one scenario, by its name or by a pattern that covers it."""
    entries = (entry for row in table() for entry in row.differs)
    return [entry for entry in entries if fits(entry.scenario, scenario)]


def unlisted(found: Iterable[Difference], listed: Iterable[Difference]) -> list[Difference]:
    """Differences that no entry of the table covers."""
    entries = list(listed)
    return [difference for difference in found if not any(covers(entry, difference) for entry in entries)]


def outdated(found: Iterable[Difference], listed: Iterable[Difference]) -> list[Difference]:
    """Entries of the table that cover no difference any more."""
    there = list(found)
    return [entry for entry in listed if not any(covers(entry, difference) for difference in there)]


def gone(found: Iterable[Difference], told: Iterable[str], scenarios: Iterable[str]) -> list[Difference]:
    """Return the outdated entries. An entry is only judged if all `scenarios` that it names were `told`."""
    missing = set(scenarios) - set(told)
    entries = (entry for row in table() for entry in row.differs)
    return outdated(found, [entry for entry in entries if not any(fits(entry.scenario, name) for name in missing)])


def covers(entry: Difference, difference: Difference) -> bool:
    """Whether an entry is about this difference. `*` in its scenario and place is any text; the values are exact."""
    if (entry.kafka, entry.moldau) != (difference.kafka, difference.moldau):
        return False
    return fits(entry.at, difference.at) and fits(entry.scenario, difference.scenario)


def fits(pattern: str, text: str) -> bool:
    """Whether a text is the pattern's, `*` standing for any text."""
    return pattern == text or ("*" in pattern and bool(_compiled(pattern).fullmatch(text)))


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(re.escape(part) for part in pattern.split("*")))
