"""Are transactions whole? Pure: what clients were told and what is there goes in, what is wrong with it comes out.

A client numbers its transactions. Each writes some records to several partitions ("CLIENT NUMBER PART") and moves the
client's own group to NUMBER + 1. What is refused:

- invented: a record of a transaction that nobody began;
- aborted: a record of an aborted transaction can be read;
- vanished: a transaction was told to be committed, and none of its records can be read;
- torn: some of its records can be read, others not;
- doubled: one of its records stands twice;
- reordered: records of one client stand in a partition the other way round;
- position: the group did not move with the last transaction whose records can be read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tests.support.workloads.log_history import Log
from tests.support.workloads.transaction_history import Outcome

EACH = 5  # records of a transaction


class Payer(NamedTuple):
    """`outcomes`: what the client was told of each of its transactions. `position`: of its group; None without one."""

    name: str
    outcomes: Sequence[Outcome]
    position: int | None = None


def value(payer: str, number: int, part: int) -> bytes:
    return b"%s %d %d" % (payer.encode(), number, part)


def problems(payers: Sequence[Payer], log: Log) -> list[str]:
    """`log`: what read_committed finds when all is over."""
    found: list[str] = []
    parts: dict[str, Counter[tuple[int, int]]] = {payer.name: Counter() for payer in payers}
    last: dict[tuple[str, int], tuple[int, int]] = {}
    for partition, records in log.items():
        for offset, stored in records:
            name, number, part = stored.decode().rsplit(" ", 2)
            this = int(number), int(part)
            if name not in parts:
                found.append(f"invented: {stored!r} at {partition}-{offset}")
                continue
            parts[name][this] += 1
            if last.get((name, partition), (-1, -1)) > this:
                found.append(f"reordered: {stored!r} at {partition}-{offset} stands behind {last[name, partition]}")
            last[name, partition] = this
    for payer in payers:
        found += _problems_of(payer, parts[payer.name])
    return found


def _problems_of(payer: Payer, parts: Mapping[tuple[int, int], int]) -> list[str]:
    found = [f"doubled: {part} of {payer.name} stands {count} times" for part, count in parts.items() if count > 1]
    whole = Counter(number for number, _ in parts)
    for number, count in whole.items():
        if number >= len(payer.outcomes):
            found.append(f"invented: transaction {number} of {payer.name}")
        elif payer.outcomes[number] is Outcome.ABORTED:
            found.append(f"aborted: {count} records of transaction {number} of {payer.name} can be read")
        elif count != EACH:
            found.append(f"torn: {count} of {EACH} records of transaction {number} of {payer.name} can be read")
    found += [
        f"vanished: transaction {number} of {payer.name}"
        for number, outcome in enumerate(payer.outcomes)
        if outcome is Outcome.COMMITTED and not whole[number]
    ]
    if payer.position is not None and max(payer.position, 0) != max(whole, default=-1) + 1:
        found.append(f"position: the group of {payer.name} is at {payer.position}, not behind {max(whole, default=-1)}")
    return found
