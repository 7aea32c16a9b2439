"""Chains of transforms for tests, and seeded values of all types."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any

import msgspec

from moldau.connect import SourceConnector
from moldau.connect.records import Positions, SameKeyRecords, SourceRecord
from moldau.connect.transforms import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.registry import build_steps

_SCALARS = (None, True, 0, -7, 10**30, 0.5, float("inf"), Decimal("1.50"), Decimal("NaN"), b"\xff\x00", "", "500")
_ODD = ("\ud800", "1e999", "9" * 5000, "true", "error", datetime(2024, 1, 2, tzinfo=UTC), msgspec.Raw(b'{"a":[1.10]}'))


def settings_of(kind: str, own: dict[str, str]) -> dict[str, str]:
    return {"transforms": "t", **{f"transforms.t.{name}": text for name, text in {"type": kind, **own}.items()}}


def chain_of(kind: str, own: dict[str, str] | None = None) -> Chain:
    """One step with the name t."""
    return Chain(build_steps(settings_of(kind, own or {})))


def settings_of_steps(*steps: tuple[str, dict[str, str]]) -> dict[str, str]:
    """The steps have the names t0, t1 and so on."""
    settings = {"transforms": ",".join(f"t{index}" for index in range(len(steps)))}
    for index, (kind, own) in enumerate(steps):
        settings |= {f"transforms.t{index}.{name}": text for name, text in {"type": kind, **own}.items()}
    return settings


def chain_of_steps(*steps: tuple[str, dict[str, str]], strict_masks: bool = False) -> Chain:
    return Chain(build_steps(settings_of_steps(*steps), strict_masks=strict_masks))


def batches_of(source: SourceConnector) -> list[Sequence[SourceRecord]]:
    """All that a source has, as it gives it to the worker."""
    source.once = True
    source.start(Positions())
    try:
        return [batch.records for batch in iter(lambda: source.poll(0), None) if batch.records]
    finally:
        source.stop()


def one_by_one(chain: Chain, values: Sequence[Any]) -> list[Any]:
    result = chain.apply([Record("logs", each) for each in values])
    assert not result.rejected
    return [each.value for each in result.records]


def as_batch(chain: Chain, values: Sequence[Any]) -> list[Any]:
    records, rest = chain.apply_same_key(SameKeyRecords("logs", None, values))
    assert rest is None, "the batch left the fast path"
    return list(records.values)


def any_value(random: Random, depth: int = 2) -> Any:
    kind = random.randrange(4) if depth else 3
    if kind < 2:
        return {name: any_value(random, depth - 1) for name in random.sample(["a", "b", "a.b", "timestamp"], 2)}
    return [any_value(random, depth - 1) for _ in range(2)] if kind == 2 else random.choice(_SCALARS + _ODD)
