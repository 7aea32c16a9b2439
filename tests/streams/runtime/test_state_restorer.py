"""A program restores its state from its snapshot and the rest of the changelog, or from the whole changelog."""

import json
import logging
import re
from dataclasses import replace

import pytest

from moldau.client.config import Connection
from moldau.streams import App, sum
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.apps.connect_cluster import committed_values
from tests.support.wire.topic_admin import make_topic

KEYS = 2500  # enough for the changelog to be decoded in bulk


@pytest.mark.slow
def test_spilled_state_is_restored_from_a_snapshot_and_only_the_later_records(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    app = App("sums")
    app.stream("in", value=int).group_by_key().aggregate("sums", total=sum("value")).to("out")
    with small_broker(tmp_path / "data") as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "")
        for topic in ("in", "out"):
            make_topic(address, topic, 1)
        producer = connection.producer({})

        def add(machine, keys):
            """Add its own number to each key, and run the program with the machine's state directory."""
            for key in keys:
                producer.produce("in", str(key), str(key))
            assert producer.flush(60) == 0
            own = {"state.dir": str(tmp_path / machine), "moldau.state.memory.bytes": "100000"}
            settings = {**connection.settings, **own}
            StreamWorker(app.plan(), replace(connection, settings=settings), ShutdownFlag(), once=True).run()

        add("one", range(KEYS))
        add("two", [7])
        assert list((tmp_path / "one").rglob("*.spilled"))
        add("one", [7, 8])
        results = [(int(row["key"]), row["total"]) for row in map(json.loads, committed_values(connection, "out"))]
    assert sorted(results) == sorted([*((key, key) for key in range(KEYS)), (7, 14), (7, 21), (8, 16)])
    restores = re.findall(r"from (\d+) snapshots and (\d+) records", caplog.text)
    assert [snapshots for snapshots, _ in restores] == ["0", "0", "1"]
    _, whole, rest = (int(records) for _, records in restores)
    assert whole >= KEYS
    assert 0 < rest < 10
