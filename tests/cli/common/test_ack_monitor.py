"""Records that nobody acknowledges, on a clock that the test moves."""

from __future__ import annotations

import pytest
from confluent_kafka import KafkaException, ThrottleEvent

from moldau.cli.common.ack_monitor import AckMonitor
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import FailureWatch


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


class Looks(FailureWatch):
    """Counts how often the cluster is asked."""

    def __init__(self) -> None:
        super().__init__(Connection.build("x:1", ""))
        self.number = 0

    def check_now(self) -> None:
        self.number += 1


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_the_cluster_is_diagnosed_while_nothing_is_acknowledged(clock: Clock) -> None:
    looks = Looks()
    acknowledgements = AckMonitor(looks, timeout_s=1000, now_s=clock)
    seen = []
    for seconds, sent, missing in (
        (2, 5, 5),
        (2, 5, 5),
        (2, 9, 9),
        (2, 9, 9),
        (2, 9, 8),
        (2, 9, 8),
        (2, 9, 8),
        (9, 9, 0),
    ):
        clock.now_s += seconds
        acknowledgements.check(sent, missing, waiting=True)
        seen.append(looks.number)
    assert seen == [0, 1, 1, 2, 2, 2, 3, 3]


def test_a_producer_that_only_waits_fails_after_the_timeout(clock: Clock) -> None:
    acknowledgements = AckMonitor(Looks(), timeout_s=10, now_s=clock)
    for _ in range(4):
        clock.now_s += 5
        acknowledgements.check(1, 1, waiting=False)
    with pytest.raises(KafkaException, match="_MSG_TIMED_OUT"):
        acknowledgements.check(1, 1, waiting=True)


def test_a_throttle_is_named_once_and_extends_the_timeout(clock: Clock, capsys: pytest.CaptureFixture[str]) -> None:
    acknowledgements = AckMonitor(Looks(), timeout_s=5, now_s=clock)
    for _ in range(2):
        acknowledgements.throttled(ThrottleEvent("broker", 1, 10.0))
        clock.now_s += 14
        acknowledgements.check(1, 1, waiting=True)
    assert capsys.readouterr().err.count("max.produce.bytes.per.second") == 1
    clock.now_s += 2
    with pytest.raises(KafkaException, match="_MSG_TIMED_OUT"):
        acknowledgements.check(1, 1, waiting=True)


def test_a_client_error_is_diagnosed_at_once(clock: Clock) -> None:
    looks = Looks()
    looks("an error")
    AckMonitor(looks, timeout_s=10, now_s=clock).check(0, 0, waiting=False)
    assert looks.number == 1
