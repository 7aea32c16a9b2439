"""Rates, waiting, and which throttles are removed. Real moves: tests/interop/commands/test_operator_commands.py."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from moldau.cli.cluster import reassign_throttle
from moldau.cli.cluster.reassign_throttle import RATE
from moldau.cli.common.errors import Exit
from moldau.client.errors import NotListening
from moldau.client.reassignment.reassignments import PartitionReassignment
from moldau.client.reassignment.throttle import FOLLOWERS, LEADERS, RATES
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.commands import Commands


@pytest.mark.parametrize(
    ("text", "rate"), [("1", 1), ("50MB", 50_000_000), ("1.5k", 1500), ("2 MiB/s", 2 << 20), ("1G", 10**9)]
)
def test_rates_are_parsed_with_decimal_and_binary_units(text: str, rate: int) -> None:
    assert RATE.convert(text, None, None) == rate


@pytest.mark.parametrize("text", ["", "0", "0.1", "-1", "nan", "10Mb", "10Mbit", "1,5M", "9" * 19, "9" * 5000])
def test_an_invalid_rate_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter, match="not a rate"):
        RATE.convert(text, None, None)


def test_wait_outlasts_a_restart_and_removes_the_throttle(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    moving = [PartitionReassignment("t", 0, (1, 2), (2,), ())]
    script: list[list[PartitionReassignment] | BaseException] = [
        moving,
        KeyboardInterrupt(),
        moving,
        NotListening("down"),
    ]

    def under_way(_connection: object) -> list[PartitionReassignment]:
        step = script.pop(0) if script else []
        if isinstance(step, BaseException):
            raise step
        return step

    monkeypatch.setattr(reassign_throttle, "POLL_S", 0)
    with InProcessBroker(tmp_path) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        moldau(f"topic create t -X {LEADERS}=0:1")
        moldau(f"topic create always -X {FOLLOWERS}=*")
        moldau(f"cluster alter 1 --set {RATES[0]}=5")
        assert "1 partitions are throttled but not being moved" in moldau("reassign status")
        assert "no manual reassignment is copying" in moldau("reassign throttle 1MB", Exit.NOT_FOUND)
        monkeypatch.setattr(reassign_throttle, "list_reassignments", under_way)
        assert "the moves continue" in moldau("reassign wait", Exit.INTERRUPTED)
        assert "down: trying again\nthe moves have ended\nremoved the throttle of 1" in moldau("reassign wait")
        assert "no partition is throttled" in moldau("reassign throttle off")
        assert RATES[0] in [row["name"] for row in moldau.json("cluster config 1")]  # the other topic needs it


def test_the_balancers_moves_are_not_claimed_to_be_throttled(capsys, monkeypatch):
    moves = [PartitionReassignment("t", index, (1, 2), (2,), (1,)) for index in (0, 1)]
    throttled = []
    monkeypatch.setattr(reassign_throttle, "list_reassignments", lambda _: moves)
    monkeypatch.setattr(reassign_throttle, "read_copies", lambda _: {("t", 0): {2}})
    monkeypatch.setattr(reassign_throttle, "_set", lambda _, selected, _rate: throttled.extend(selected))
    reassign_throttle.throttle_moves_off(None, 1, 1000)
    assert throttled == moves[1:]
    assert "1 moves were started by the balancer" in capsys.readouterr().err
