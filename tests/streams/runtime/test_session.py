"""A session keeps slow work out of its transactions."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.sources.change_events import BATCH_MIN
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic


@pytest.mark.slow
def test_no_transaction_is_open_when_kernels_may_be_compiled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("test")
    stopping = ShutdownFlag()
    feed = StreamEngine.feed
    offsets = list[int]()
    was_open = list[bool]()
    app.stream("in", value=str).filter(lambda _: True).to("out")  # With a function, the first pieces are small.

    def observed(engine: StreamEngine, topic: str, partition: int, records: RecordColumns) -> None:
        assert worker.session is not None
        if len(records) >= BATCH_MIN:
            was_open.append(worker.session.writer.in_transaction)
        feed(engine, topic, partition, records)
        offsets.extend(records.offsets.tolist())
        if offsets[-1] == 1999:
            stopping.request()

    monkeypatch.setattr(StreamEngine, "feed", observed)
    with small_broker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "in", 1)
        producer = connection.producer({})
        for _ in range(2000):
            producer.produce("in", "word")
        assert producer.flush(30) == 0
        worker = StreamWorker(app.plan(), connection, stopping)
        worker.run()
    assert (was_open[0], offsets) == (False, list(range(2000)))
