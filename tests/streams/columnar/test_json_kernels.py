"""An object is read in the same way after others, whose layout predicts it, as alone."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from typing import Any

import numpy as np
import pytest

from moldau.streams.columnar.kernels import json_kernels as kernels
from tests.support.guarded_buffer import guarded_buffer
from tests.support.scale import amount

NAMES = ["a", "A", "ab", "é", *("x" * size for size in range(26, 31))]  # with prefixes around the size of a block
KINDS = [kernels.TEXT, kernels.INTEGER] * 3 + [kernels.FRACTION, kernels.LITERAL, kernels.NESTED]


def random_value(rng: random.Random, kind: int) -> Any:
    if kind == kernels.TEXT:
        return "a" * rng.choice([0, rng.randrange(200)]) + rng.choice(["", "", "", "é", '"'])
    if kind == kernels.INTEGER:
        return rng.randrange(10 ** rng.randrange(19)) * rng.choice([1, 1, 1, -1])
    return rng.choice({kernels.FRACTION: [0.5, 3], kernels.LITERAL: [True, None], kernels.NESTED: [{"a": [1]}]}[kind])


def random_line(rng: random.Random, fields: Sequence[tuple[str, int]]) -> bytes:
    members = [field for field in fields if rng.random() < 0.97]
    if members and rng.random() < 0.1:
        members[0] = rng.choice(fields)[0], rng.choice(KINDS)
    comma, colon = (", ", ": ") if rng.random() < 0.1 else (",", ":")
    texts = (f'"{name}"{colon}{json.dumps(random_value(rng, kind), ensure_ascii=False)}' for name, kind in members)
    return f"{{{comma.join(texts)}}}".encode()


def damaged(rng: random.Random, line: bytes) -> bytes:
    at = rng.choice([rng.randrange(len(line)), line.find(b":") + 1])
    inserted = bytes(rng.choices(b'009 ",:}{\\e.-\n\xff', k=rng.randrange(2)))
    return line[:at] + inserted + line[at + rng.choice([0, 0, 1, len(line)]) :]


def rows(data: Any, begins: Any, sizes: Any, fields: Sequence[tuple[str, int]], flags: int) -> list[Any] | None:
    """The first field is required, and the others may be null."""
    names = [name.encode() for name, _ in fields]
    kinds = np.asarray([kind for _, kind in fields])
    schema = np.frombuffer(b"".join(names), np.uint8), np.cumsum([0, *map(len, names)]), kernels.name_patterns(names)
    cells = [np.zeros((len(fields), len(begins)), dtype) for dtype in (np.int64, np.int64, np.bool_)]
    if kernels.project(data, begins, sizes, *schema, kinds, np.arange(len(fields)), 1, 0xFE | flags, *cells) < 0:
        return None
    cells[1][kinds == kernels.INTEGER] = 0  # integers have no text
    return np.vstack(cells).T.tolist()


@pytest.mark.slow
def test_a_predicted_object_is_read_and_rejected_as_it_is_alone() -> None:
    rng = random.Random(1)
    buffer = guarded_buffer(1 << 16)
    accepted = 0
    cases = amount("predicted objects", test=2_000, prove=100_000)
    for case in range(cases):
        fields = [(name, rng.choice(KINDS)) for name in rng.sample(NAMES, rng.randint(1, 4))]
        unknown = [(f"u{number}", kernels.INTEGER) for number in range(140 if case % 100 == 0 else rng.randrange(2))]
        lines = [random_line(rng, fields + unknown) for _ in range(3)]
        if rng.random() < 0.7:
            lines[-1] = damaged(rng, lines[-1])
        text = b"\n".join([*lines, b"1" * rng.choice([0, 200])])
        data = buffer[-len(text) :]
        sizes = np.asarray(list(map(len, lines)))
        data[:] = np.frombuffer(text, np.uint8)
        begins = np.cumsum(sizes + 1) - sizes - 1
        flags = rng.choice([0, 0, kernels.CHECKS_CASE, kernels.IS_CLOSED])
        alone = [rows(data, begins[at : at + 1], sizes[at : at + 1], fields, flags) for at in range(len(lines))]
        expected = None if None in alone else [row for (row,) in alone]
        assert rows(data, begins, sizes, fields, flags) == expected, lines
        # The first group of objects teaches the layout, and the second one is read member by member.
        order = [case % 2] * (2 * kernels._GROUP - 3) + [0, 1, 2] + [2] * (case % 3)
        assert rows(data, begins[order], sizes[order], fields, flags) == (expected and [expected[at] for at in order])
        accepted += expected is not None
    assert accepted > cases // 10
