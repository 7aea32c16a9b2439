"""Sample, Deduplicate and Throttle."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from moldau.connect import Schema
from moldau.connect.transforms import Record
from tests.support.apps.log_transforms import any_value, as_batch, chain_of, one_by_one

T = 1_700_000_000_000


def passing(kind: str, own: dict[str, str], values: list[dict[str, Any]]) -> list[int]:
    return list(chain_of(kind, own).apply([Record("t", each) for each in values]).origins)


def test_sample_keeps_groups_together_and_notes_the_rate() -> None:
    values = [{"trace": n // 2, "n": n, "severity": "error" if n == 7 else "info"} for n in range(2000)]
    kept = one_by_one(chain_of("Sample", {"rate": "10", "by": "trace", "except": "severity >= 'error'"}), values)
    assert {**values[7], "sample_rate": 1} in kept
    sampled = [each for each in kept if each["sample_rate"] == 10 and each["trace"] != 3]
    assert 140 < len(sampled) == 2 * len({each["trace"] for each in sampled}) < 260


def test_rates_multiply_and_a_missing_field_is_no_group() -> None:
    chain = chain_of("Sample", {"rate": "3", "by": "missing"})
    kept = one_by_one(chain, one_by_one(chain, [{"n": n} for n in range(1800)]))
    assert 150 < len(kept) < 250
    assert {each["sample_rate"] for each in kept} == {9}


@pytest.mark.parametrize("run", [one_by_one, as_batch])
@pytest.mark.parametrize("most_keys", ["1", "1000"])
def test_sample_keeps_its_share_of_identical_lines(run: Any, most_keys: str) -> None:
    kept = run(chain_of("Sample", {"rate": "10", "max.keys": most_keys}), ["ping", "pong"] * 1000)
    assert 60 < kept.count("ping") < 140
    assert 60 < kept.count("pong") < 140


def test_sample_extends_the_schema() -> None:
    record = Record("t", {"n": 1}, value_schema=Schema("struct", fields={"n": Schema("int8")}))
    chain_of("Sample", {"rate": "1"}).apply([record])
    assert record.value_schema == Schema("struct", fields={"n": Schema("int8"), "sample_rate": Schema("int64", True)})


def test_deduplicate_is_bounded_by_time_and_count() -> None:
    values = [{"m": "a", "timestamp": T + ms} for ms in (0, 999, 1000, 1500, -5000)] + [{}, {}]
    assert passing("Deduplicate", {"by": "m, other", "window.ms": "1000"}, values) == [0, 2, 4, 5, 6]
    assert passing("Deduplicate", {"max.keys": "2"}, [{"m": each} for each in "abacab"]) == [0, 1, 3, 4, 5]
    assert passing("Deduplicate", {}, [{"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": "1", "b": 2}]) == [0, 2]


def test_deduplicate_compares_a_line_s_own_time_but_not_the_time_of_reading() -> None:
    values = [{"message": "a", "timestamp": T + ms} for ms in (0, 1)]
    assert passing("Deduplicate", {}, values) == [0, 1]
    assert passing("Deduplicate", {}, [each | {"timestamp_missing": True} for each in values]) == [0]


@pytest.mark.parametrize(("kind", "own"), [("Deduplicate", {}), ("Throttle", {"limit": "1"})])
def test_a_sink_that_reads_again_gets_the_same_records(kind: str, own: dict[str, str]) -> None:
    chain = chain_of(kind, own)
    for _ in range(2):
        records = [Record("t", "a", timestamp=T, partition=0, offset=offset) for offset in range(3)]
        assert [each.offset for each in chain.apply(records).records] == [0]


def test_throttle_counts_by_key_and_by_the_time_of_the_record() -> None:
    backlog = [{"timestamp": T + n * 500} for n in range(50)]
    assert len(passing("Throttle", {"limit": "2"}, backlog)) == 50
    assert len(passing("Throttle", {"limit": "2", "clock": "worker", "window.ms": str(10**15)}, backlog)) == 2
    flood = [{"timestamp": T + ms, "pod": pod} for ms in (0, 9000, 1) for pod in "ab"]
    assert passing("Throttle", {"limit": "1", "by": "pod"}, flood) == [0, 1, 2, 3]


def test_throttle_passes_records_without_a_time_and_can_divert() -> None:
    chain = chain_of("Throttle", {"limit": "1", "overflow.topic": "more"})
    values = ["a", {"timestamp": T, "timestamp_missing": True}, {"timestamp": T}, {"timestamp": T}, None]
    topics = [each.topic for each in chain.apply([Record("t", each) for each in values]).records]
    assert topics == ["t", "t", "t", "more", "t"]
    assert chain.counts["transforms.t.without_time"] == 2


@pytest.mark.parametrize(
    ("kind", "own"),
    [
        ("Sample", {"rate": "2", "by": "a"}),
        ("Deduplicate", {"by": "a, b", "window.ms": str(10**15)}),
        ("Throttle", {"limit": "1", "by": "a", "clock": "worker", "window.ms": str(10**15), "max.keys": "9"}),
    ],
)
def test_a_batch_of_any_values_equals_its_records(kind: str, own: dict[str, str]) -> None:
    random = Random(kind)
    values = [any_value(random) for _ in range(300)]
    fast = chain_of(kind, own)
    plain = chain_of(kind, own)
    kept = as_batch(fast, values)
    assert kept == one_by_one(plain, values)
    assert fast.counts == plain.counts
    assert fast.counts["transforms.t.dropped"] == 300 - len(kept) > 0
    assert kept.count(None) == values.count(None)


@pytest.mark.parametrize(
    "times",
    [
        [1767607872, 1767607873, 1767611472],
        [1767607872000000, 1767607873000000, 1767611472000000],
        ["2026-01-05T10:11:12Z", "2026-01-05T10:11:13Z", "2026-01-05T11:11:12Z"],
    ],
)
def test_a_record_s_time_may_have_any_unit(times: list[Any]) -> None:
    values = [{"timestamp": time, "s": "a"} for time in times]
    assert one_by_one(chain_of("Deduplicate", {"by": "s"}), values) == values[::2]


def test_sample_changes_no_field_with_its_name_silently(caplog: pytest.LogCaptureFixture) -> None:
    chain = chain_of("Sample", {"rate": "1"})
    assert one_by_one(chain, [{"sample_rate": 0.25}]) == [{"sample_rate": 1, "sample_rate_": 0.25}]
    assert not caplog.text
    one_by_one(chain, [{"sample_rate": 44100}] * 2)
    assert caplog.text.count("multiplies the field sample_rate") == 1
