"""How old what a group has not committed is: looked up once, in turn, and never for who has caught up."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.pending import Pending
from moldau.core.server.metrics import lag_seconds
from moldau.core.server.metrics.lag_seconds import LOOK_UPS_MAX, GroupOffset, LagSecondsMetrics
from moldau.core.server.metrics.leader_offsets import MetricsPartition
from tests.core.server.metrics.test_group_metrics import GROUP, SETTINGS, commit, coordinator
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import Samples, samples
from tests.support.log.log_batches import make_batch
from tests.support.wire.simple_requests import new_topic, produce

NAME = "moldau_consumergroup_lag_seconds"
NOW_MS = 10_000_000


class Lookups:
    """Says that the record at offset n was written n seconds after the beginning of time; counts who asks."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked: list[int] = []
        monkeypatch.setattr(lag_seconds, "_timestamp", self._timestamp)

    def _timestamp(self, position: GroupOffset) -> int | None:
        self.asked.append(position.number)
        return position.offset * 1000 if position.offset else None


class NoLeaders:
    """Where every partition is here."""

    times = None


def position(index: int, offset: int, lag: int | None, topic_id: bytes = b"t") -> GroupOffset:
    log = SimpleNamespace(offline=False, earliest_offset=0, start_offset=0, end_offset=1000)
    replica = cast(Any, SimpleNamespace(closed=False, log=log))
    return GroupOffset(
        labels='consumergroup="g",topic="t"',
        number=index,
        offset=offset,
        lag=lag,
        place=MetricsPartition("t", topic_id, index),
        replica=replica,
    )


def ages_of(ages: LagSecondsMetrics, positions: list[GroupOffset]) -> dict[int, float]:
    page = Samples("".join(ages.pieces(positions, NOW_MS)))
    return {int(dict(labels)["partition"]): value for (_, labels), value in page.values.items()}


def test_a_stalled_position_is_looked_up_once_and_one_without_lag_never(monkeypatch: pytest.MonkeyPatch) -> None:
    lookups = Lookups(monkeypatch)
    ages = LagSecondsMetrics(NoLeaders())
    positions = [position(0, 5, 1), position(1, 7, 0), position(2, 7, None), position(3, 0, 1)]
    assert ages_of(ages, positions) == {0: 9995, 1: 0}
    assert ages_of(ages, positions[:2]) == {0: 9995, 1: 0}
    assert lookups.asked == [0, 3]
    assert ages_of(ages, [position(0, 6, 1)]) == {0: 9994}
    assert ages_of(ages, [position(0, 6, 1, b"made anew")]) == {0: 9994}
    assert lookups.asked == [0, 3, 0, 0]


def test_lookups_per_scrape_are_bounded_and_rotate_over_all_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    lookups = Lookups(monkeypatch)
    ages = LagSecondsMetrics(NoLeaders())
    count = 3 * LOOK_UPS_MAX - 10
    for page in range(1, 4):
        found = ages_of(ages, [position(index, page, 1) for index in range(count)])
        assert len(lookups.asked) == page * LOOK_UPS_MAX
        # What is not looked up now shows where it stood: too old, never too young.
        assert min(found.values()) == (NOW_MS / 1000) - page
    assert set(lookups.asked) == set(range(count))
    assert len(found) == count


def test_a_group_that_goes_back_does_not_keep_its_younger_record(monkeypatch: pytest.MonkeyPatch) -> None:
    Lookups(monkeypatch)
    ages = LagSecondsMetrics(NoLeaders())
    assert ages_of(ages, [position(0, 9, 1)]) == {0: 9991}
    monkeypatch.setattr(lag_seconds, "_timestamp", lambda _position: None)
    assert ages_of(ages, [position(0, 3, 7)]) == {}


def test_the_time_of_a_remote_partition_is_requested_from_its_leader() -> None:
    asked: list[object] = []
    answer: Pending[dict[object, int]] = Pending()

    def times(positions: list[object]) -> Pending[dict[object, int]]:
        asked.extend(positions)
        return answer

    behind = position(0, 1000, 5)
    elsewhere = position(1, 4, 1)._replace(replica=None)
    pieces = LagSecondsMetrics(SimpleNamespace(times=times)).pieces([behind, elsewhere], NOW_MS)
    text = []
    for piece in pieces:
        if isinstance(piece, Pending):
            assert asked == [(behind.place, 1000), (elsewhere.place, 4)]
            answer.complete({(elsewhere.place, 4): NOW_MS - 3000})
        else:
            text.append(piece)
    page = Samples("".join(text))
    assert [(each["partition"], page.get(NAME, **each)) for each in page.labels_of(NAME)] == [("1", 3)]


def test_a_broker_reads_its_log(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, SETTINGS) as broker, broker.connect() as wire:
        topic = new_topic(wire, partitions=3)
        now_ms = broker.on_loop(broker.broker.listeners.monitoring._services.clock.wall_ms)
        for age_s in (5000, 4000, 3000):
            assert produce(wire, topic, make_batch(timestamp=now_ms - age_s * 1000)).error_code == 0
        coordinator(wire)
        commit(wire, GROUP, topic.name, 1, 0)
        page = samples(broker)
        assert broker.errors == []
    labels = {"consumergroup": GROUP, "topic": topic.name}
    assert 4000 <= page.get(NAME, **labels, partition="0") < 4100
    assert page.get(NAME, **labels, partition="1") == 0
    assert len(page.labels_of(NAME)) == 2
