"""Was each record processed exactly once? Pure: what clients did and saw goes in, what is wrong with it comes out.

Clients read the partitions of one topic, and write each record they read to another, in transactions that also move
their position. An output says which attempt made it, and from what: "ATTEMPT PARTITION OFFSET VALUE". What is refused:

- invented: an output that no attempt can have made from what was there;
- aborted: an output of an attempt that was aborted can be read;
- vanished: an attempt was told that it is committed, and none of it can be read;
- torn: some outputs of an attempt can be read, others not;
- lost: the group has passed a record that has no output;
- early: a record has its output, and the group has not passed it;
- duplicated: a record has several outputs;
- reordered: outputs of one partition stand in another order than what they were made from;
- dirty: a reader was given what cannot be read any more, or in another place;
- skipped: a reader went past an output that it was not given.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from tests.support.workloads.log_history import Log


class Outcome(Enum):
    """What the client of a transaction was told."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    UNKNOWN = "unknown"  # it was killed, or fenced, or the broker did not answer


@dataclass(frozen=True, slots=True)
class Attempt:
    """One transaction: a unique name, the number of its outputs."""

    name: str
    outputs: int
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class History:
    """`outputs` is what read_committed finds when all is over, `positions` what the group has committed by partition.

    `reads`: for each reader that ran meanwhile with read_committed, from the start on, what it was given.
    """

    inputs: Log
    attempts: Sequence[Attempt]
    outputs: Log
    positions: Mapping[int, int]
    reads: Sequence[Sequence[tuple[int, int, bytes]]] = ()


@dataclass(frozen=True, slots=True)
class Output:
    """One output, and where it stands."""

    attempt: str
    source: tuple[int, int]
    value: bytes
    partition: int
    offset: int


def output_value(attempt: str, partition: int, offset: int, value: bytes) -> bytes:
    """What an attempt writes for the record it read at `partition`, `offset`."""
    return b"%s %d %d %s" % (attempt.encode(), partition, offset, value)


def problems(history: History) -> list[str]:
    """Every broken promise, one line each; empty when all is well."""
    outputs = [_parsed(partition, offset, value) for partition, log in history.outputs.items() for offset, value in log]
    return [
        *_invented(history, outputs),
        *_attempts(history.attempts, outputs),
        *_sources(history, outputs),
        *_reordered(outputs),
        *(line for reads in history.reads for line in problems_of_reader(history.outputs, reads)),
    ]


def _parsed(partition: int, offset: int, output: bytes) -> Output:
    attempt, source_partition, source_offset, value = output.split(b" ", 3)
    return Output(attempt.decode(), (int(source_partition), int(source_offset)), value, partition, offset)


def _invented(history: History, outputs: Iterable[Output]) -> list[str]:
    names = {attempt.name for attempt in history.attempts}
    there = {(partition, offset): value for partition, log in history.inputs.items() for offset, value in log}
    return [
        f"invented: {output} was never made"
        for output in outputs
        if output.attempt not in names or there.get(output.source) != output.value
    ]


def _attempts(attempts: Iterable[Attempt], outputs: Iterable[Output]) -> list[str]:
    found = []
    seen = Counter(output.attempt for output in outputs)
    for attempt in attempts:
        count = seen[attempt.name]
        if attempt.outcome is Outcome.ABORTED and count:
            found.append(f"aborted: {count} outputs of {attempt} can be read")
        elif attempt.outcome is Outcome.COMMITTED and attempt.outputs and not count:
            found.append(f"vanished: {attempt}")
        elif count not in (0, attempt.outputs):
            found.append(f"torn: {count} outputs of {attempt} can be read")
    return found


def _sources(history: History, outputs: Iterable[Output]) -> list[str]:
    """Each record that the group has passed has one output, and no other has any."""
    found = []
    places: dict[tuple[int, int], list[Output]] = defaultdict(list)
    for output in outputs:
        places[output.source].append(output)
    for partition, log in history.inputs.items():
        position = history.positions.get(partition, -1)
        for offset, _ in log:
            made = places.get((partition, offset), [])
            if offset < position and not made:
                found.append(f"lost: {partition}-{offset} has no output, the group is at {position}")
            if offset >= position and made:
                found.append(f"early: {made[0]} is there, the group is at {position}")
            if len(made) > 1:
                found.append(f"duplicated: {made}")
    return found


def _reordered(outputs: Iterable[Output]) -> list[str]:
    found = []
    last: dict[tuple[int, int], Output] = {}
    for output in sorted(outputs, key=lambda each: (each.partition, each.offset)):
        way = output.source[0], output.partition
        before = last.get(way)
        if before is not None and before.source > output.source:
            found.append(f"reordered: {output} stands behind {before}")
        last[way] = output
    return found


def problems_of_reader(outputs: Log, reads: Sequence[tuple[int, int, bytes]]) -> list[str]:
    """It was given what stands there in the end, from the start up to where it stopped."""
    found = []
    given: dict[int, list[tuple[int, bytes]]] = defaultdict(list)
    for partition, offset, value in reads:
        given[partition].append((offset, value))
    for partition, records in given.items():
        stands = dict(outputs.get(partition, ()))
        found += [
            f"dirty: {value!r} was read at {partition}-{offset}, where now stands {stands.get(offset)!r}"
            for offset, value in records
            if stands.get(offset) != value
        ]
        seen = {offset for offset, _ in records}
        found += [
            f"skipped: {value!r} at {partition}-{offset} was not given to a reader that went on to {max(seen)}"
            for offset, value in stands.items()
            if offset < max(seen) and offset not in seen
        ]
    return found
