"""`moldau cluster elect` on one broker. Real elections: tests/interop/commands/test_operator_commands.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.commands import Commands


def test_elect_rejects_an_incomplete_or_unknown_partition_selection(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with InProcessBroker(tmp_path) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        moldau("topic create t -p 1")
        assert moldau.json("cluster elect --unclean") == []  # nothing to lose, so nothing to confirm
        assert "--partition needs --topic" in moldau("cluster elect --partition 0", Exit.USAGE)
        assert "topic u" in moldau("cluster elect --topic u", Exit.NOT_FOUND)
        assert "no partition 1" in moldau("cluster elect --topic t --partition 1", Exit.NOT_FOUND)
        moldau("cluster elect --unclean --topic ''", Exit.NOT_FOUND)  # an unset shell variable does not mean all


def test_a_denied_topic_is_reported_with_the_reason(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    with InProcessBroker(tmp_path, settings) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        assert "topic t: TOPIC_AUTHORIZATION_FAILED" in moldau("cluster elect --topic t", Exit.DENIED)
