"""A run with `once` ends only when it has processed what it wrote into its own topics."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.streams import App, count
from moldau.streams.runtime import session
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topic


@pytest.mark.slow
def test_it_waits_for_a_broker_that_stalls_after_a_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("test")
    app.stream("words", value=str).group_by("value").aggregate("counts", n=count()).to("counts")
    read, stalls = BulkReader.read, [0.02] * 20

    def stalling(reader: BulkReader, timeout_s: float) -> list[FetchedPartition]:
        """The reader's last responses still say that it is at the end of the repartition topic."""
        if stalls and worker.session is not None and worker.session.written:
            time.sleep(stalls.pop())
            return []
        return read(reader, timeout_s)

    monkeypatch.setattr(BulkReader, "read", stalling)
    monkeypatch.setattr(session, "ONCE_IDLE_S", 0.0)
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "words", 1)
        make_topic(address, "counts", 1)
        producer = Producer({"bootstrap.servers": address})
        producer.produce("words", "word")
        assert producer.flush(30) == 0
        worker = StreamWorker(
            app.plan(), Connection.build(address, ""), ShutdownFlag(), commit_interval_ms=1, once=True
        )
        worker.run()
    assert worker.session is not None
    assert (stalls, worker.session.written["counts"]) == ([], 1)
