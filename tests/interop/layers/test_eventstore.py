"""`moldau eventstore` works on Apache Kafka."""

from __future__ import annotations

import json

import pytest

from moldau.cli.main import run
from tests.support.brokers.process import BrokerProcess

pytestmark = pytest.mark.external


def test_events_are_appended_and_read(apache_kafka: BrokerProcess, capsys: pytest.CaptureFixture[str]) -> None:
    def eventstore(*words: str) -> int:
        capsys.readouterr()
        return run(["eventstore", *words, "-b", apache_kafka.bootstrap])

    assert eventstore("create", "ledger", "--partitions", "2") == 0
    assert eventstore("append", "ledger", "a", '{"type": "opened"}', "--expected", "0") == 0
    assert eventstore("append", "ledger", "a", '{"type": "closed"}', "--expected", "0") != 0
    assert "is at version 1" in capsys.readouterr().err
    for words in (["read", "ledger", "a"], ["read", "ledger"], ["streams", "ledger"]):
        assert eventstore(*words, "--output", "ndjson") == 0
        assert [(row["stream"], row["version"]) for row in map(json.loads, capsys.readouterr().out.splitlines())] == [
            ("a", 1)
        ]
