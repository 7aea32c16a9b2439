"""The options of replication have Kafka's names and defaults."""

from __future__ import annotations

from moldau.core.base.options import parse, table
from moldau.core.replication.config import ReplicationConfig


def test_replication_settings_have_their_names_and_defaults() -> None:
    assert {key: row.default for key, row in table(ReplicationConfig).items()} == {
        "replica.lag.time.max.ms": 30_000,
        "moldau.replica.silence.max.ms": 2000,
        "replica.fetch.max.bytes": 1_048_576,
        "replica.fetch.response.max.bytes": 10_485_760,
        "replica.fetch.wait.max.ms": 500,
        "replica.fetch.min.bytes": 1,
        "replica.fetch.backoff.ms": 1000,
        "replica.selector.class": "",
        "replica.socket.timeout.ms": 30_000,
        "moldau.append.index.memory.bytes": 128 << 20,
    }
    assert parse(ReplicationConfig, {"replica.fetch.max.bytes": "7"}).fetch_max_bytes == 7
