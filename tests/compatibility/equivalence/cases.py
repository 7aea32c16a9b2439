"""Generates cases from a seed: a small program, its input, and the points at which it commits and is killed.

A case is plain data, so that processes with different versions of Moldau can run it. `programs.py` builds its program.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from random import Random
from typing import Any, NamedTuple

START_MS = 1_700_000_000_000
FAILING_N = 13  # the programs' functions raise an exception for a record with this `n`

# The choices for the options of each kind of step. Durations are in milliseconds.
STEPS: dict[str, dict[str, Sequence[Any]]] = {
    "processor": {
        "timers": ["both", "both", "event", "wall", None],
        "ttl": [1500, None],
        "cogroup": [False, False, True],
    },
    "deduplicate": {"within": [700, 100, 4000, 60_000]},
    "merge": {"ordered": [True, True, True, False]},
    "topic_lookup": {"how": ["inner", "left"], "as_of": [False, False, True], "history": [2000, 600_000]},
    "derived_lookup": {"how": ["inner", "left"], "table": ["aggregate", "filter", "join"]},
    "session": {"gap": [300, 1500], "grace": [1000, 0], "emit": ["close", "close", "update"]},
    "sliding": {"size": [300, 1500], "grace": [1000, 0], "per_record": [False, True]},
    "stream_join": {"how": ["outer", "inner", "left"], "bound": ["within", "window", "ttl"], "grace": [1500, 0]},
    "semi_join": {"how": ["semi", "anti"], "grace": [1500, 0]},
    "asof_join": {"how": ["inner", "left"], "grace": [1500, 0, None], "comparison": [">=", ">"]},
    "over": {"order": ["time", "time", "window", "value"], "grace": [1500, 0]},
    "sql_lookup": {"how": ["", "LEFT"]},
    "sql_interval": {},
    "sql": {"query": ["asof_table", "lag", "first_row"]},
}
# These steps take rows as they arrive. If an earlier step's tasks all sent them rows of one key, the order of their
# results would depend on the order of those tasks, which is not defined.
_IN_ARRIVAL_ORDER = ("stream_join", "semi_join", "asof_join", "sql_interval")
ENDINGS = ("output", "output", "function", "count", "window")


class Step(NamedTuple):
    """A stateful step. With `regroups`, its input gets other keys first, so that rows change their partitions."""

    kind: str
    options: Mapping[str, Any]
    regroups: bool
    has_output: bool

    @property
    def is_updating(self) -> bool:
        """Whether the step retracts or replaces results, which most other steps do not accept as input."""
        return self.kind in ("asof_join", "sql_interval", "sql") or not {"ttl", "value", "update"}.isdisjoint(
            self.options.values()
        )

    @property
    def is_unordered(self) -> bool:
        """Whether this is a merge without order, which interleaves its inputs as they happen to be buffered."""
        return self.options.get("ordered") is False

    @property
    def depends_on_batches(self) -> bool:
        """Whether it matters how an earlier step cuts its results into batches, which is not defined.

        A ranking takes its timestamps from the rows that remain after each batch was filtered.
        """
        return self.options.get("order") == "value" or self.options.get("query") == "first_row"

    @property
    def is_timeless(self) -> bool:
        """Whether the results may lack an event time, so that no window can follow."""
        if self.kind == "asof_join":
            return self.options["grace"] is None
        return self.options.get("order") == "value" or self.options.get("query") in ("first_row", "lag")


class Record(NamedTuple):
    topic: str
    key: str | None
    value: bytes | None
    timestamp: int
    partition: int
    headers: Sequence[tuple[str, str]]


class Round(NamedTuple):
    """Records that arrive together, and the time that passes after they are processed.

    `kill` is "before" the records are processed, "during" (after the first commit), "after", "after_snapshot" or None.
    """

    records: Sequence[Record]
    kill: str | None
    advance_ms: int


@dataclass(frozen=True)
class Case:
    """A program and its input.

    `in_memory` says which partitions get their rows in memory instead of through repartition topics: "all", "odd" or
    "none". The round `handover` is interrupted by a kill, and another process continues from there.
    """

    steps: Sequence[Step]
    ending: str
    partitions: int
    partitioned_by_key: bool
    in_memory: str
    strict_clock: bool
    spills: bool
    handover: int
    rounds: Sequence[Round]

    def __str__(self) -> str:
        settings = [field.name for field in fields(self) if field.name not in ("steps", "rounds")]
        lines = [*map(str, self.steps), ", ".join(f"{name}={getattr(self, name)!r}" for name in settings)]
        for number, (records, kill, advance_ms) in enumerate(self.rounds):
            lines.append(f"round {number}: {len(records)} records, kill={kill}, then {advance_ms} ms pass")
        return "\n".join(lines)


def generate(kind: str, seed: int, partitions: int) -> Case:
    """Return a case whose program has a step of this kind. Seed 0 gives that step alone, with the first choices."""
    random = Random(f"{kind} {seed} {partitions}")
    if seed == 0:
        options = {name: choices[0] for name, choices in STEPS[kind].items()}
        steps = [Step(kind, options, regroups=False, has_output=True)]
    else:
        steps = _chain(random, kind, random.choice([1, 1, 2, 2, 3]))
    partitioned_by_key = random.random() < 0.25
    count = random.randint(4, 8) if seed else 4
    ending = random.choice(ENDINGS)
    if ending == "window" and steps[-1].is_timeless:
        ending = "count"
    # Before a function, a processor pauses after its first result. Due wall-clock timers then overtake waiting records.
    if ending == "function" and any(step.options.get("timers") in ("wall", "both") for step in steps):
        ending = "output"
    in_memory = random.choice(["all", "all", "odd", "none"])
    if steps[0].is_unordered:
        in_memory = "all"
    return Case(
        steps=steps,
        ending=ending,
        partitions=partitions,
        partitioned_by_key=partitioned_by_key,
        in_memory=in_memory,
        strict_clock=random.random() < 0.5,
        spills=random.random() < 0.1,
        handover=random.randint(1, count - 2),
        rounds=_Input(random, partitions, partitioned_by_key=partitioned_by_key).rounds(count),
    )


def _chain(random: Random, kind: str, length: int) -> list[Step]:
    """Return steps of which one has this kind, and only the last may update its results."""
    while True:
        kinds = [kind, *random.choices(list(STEPS), k=length - 1)]
        random.shuffle(kinds)
        steps = [_step(random, name, is_first=number == 0) for number, name in enumerate(kinds)]
        if length > 1 and any(step.is_unordered for step in steps):
            continue
        if not any(step.is_updating for step in steps[:-1]) and not any(step.depends_on_batches for step in steps[1:]):
            return [*steps[:-1], steps[-1]._replace(has_output=True)]


def _step(random: Random, kind: str, *, is_first: bool) -> Step:
    options = {name: random.choice(choices) for name, choices in STEPS[kind].items()}
    may_regroup = is_first or kind not in _IN_ARRIVAL_ORDER
    return Step(kind, options, regroups=may_regroup and random.random() < 0.5, has_output=random.random() < 0.6)


class _Input:
    """Generates the records of the streams "left" and "right" and of the table "rates"."""

    def __init__(self, random: Random, partitions: int, *, partitioned_by_key: bool) -> None:
        self._random = random
        self._keys = [f"k{number}" for number in range(random.choice([5, 15, 40]))]
        self._key_field = random.choice("kkg")  # with "g", steps must not confuse the record key with their own key
        self._is_placed_by_key = partitioned_by_key or random.random() < 0.3
        self._used_partitions = random.sample(range(partitions), random.choice([partitions, (partitions + 1) // 2]))
        self._now_ms = START_MS
        self._count = 0

    def rounds(self, count: int) -> list[Round]:
        """Return rounds with no records or a few, and one with hundreds. A short case has fewer, to be quick."""
        random = self._random
        sizes = [random.choice([0, 1, 4, 12, 12, 30]) for _ in range(count)]
        sizes[0] = 30
        sizes[random.randrange(count)] = random.randint(200, 500) if count > 4 else 200
        rounds = []
        for size in sizes:
            # The other partitions get no records in this round, and become idle if enough time passes.
            active = random.choice([self._used_partitions, self._used_partitions[::2]])
            span_ms = rounds[-1].advance_ms if rounds else 3000
            records = [self._record(active, self._now_ms - span_ms * left // size) for left in reversed(range(size))]
            kill = random.choice([None] * 8 + ["before", "during", "after", "after_snapshot"])
            rounds.append(Round(records, kill, random.choice([0, 300, 1000, 2000, 3000, 6000])))
            self._now_ms += rounds[-1].advance_ms
        return rounds

    def _record(self, partitions: Sequence[int], sent_ms: int) -> Record:
        random = self._random
        self._count += 1
        topic = random.choice(["left", "left", "left", "right", "right", "rates"])
        # Times are multiples of 50 ms, so that some are equal. A few are late, or ahead of the clock.
        [most_lag_ms] = random.choices([200, 2000, 15_000, -300], [75, 20, 4, 1])
        timestamp = (sent_ms - int(random.random() * most_lag_ms)) // 50 * 50
        row = {"k": self._key(), "g": self._key(), "n": random.randrange(20), "id": self._count}
        if topic == "rates":
            key = random.choice(self._keys)
            value = None if random.random() < 0.1 else json.dumps({"code": key, "rate": self._count}).encode()
            return Record(topic, key, value, timestamp, -1, ())
        value = b"{broken" if random.random() < 0.02 else json.dumps(row).encode()
        partition = -1 if self._is_placed_by_key else random.choice(partitions)
        headers = [("id", str(self._count))] if random.random() < 0.5 else []
        return Record(topic, row[self._key_field], value, timestamp, partition, headers)

    def _key(self) -> str | None:
        """Return a key or None. The first keys are more frequent than the others."""
        if self._random.random() < 0.04:
            return None
        return self._keys[int(self._random.random() ** 2 * len(self._keys))]
