"""A SQL sink continues from the offsets and leader epochs that release 0.5 (8e0d02014) stored.

That release's sink wrote the numbers 0 to 3 from two partitions of the broker `data` to `target.db`. Its
`moldau restore` created `restored` from a backup that has only 0 and 1. No broker has started on that directory.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.connect.runtime.sink.offset_check import SinkHistoryLost
from tests.streams.brokers import small_broker
from tests.support.apps.connect_rig import ConnectRig
from tests.support.samples import KEEP_OFFSETS, unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

SAMPLE = Path(__file__).with_name("sink_8e0d02014.tar.xz")
TIMESTAMP_MS = 1_700_000_000_000


def produce_and_copy(directory, broker, numbers):
    """Produce the numbers, and run the sink once. Return its failure, or None."""
    connection = Connection.build(f"{broker.host}:{broker.port}", "")
    producer = connection.producer({})
    for number in numbers:
        producer.produce("numbers", b'{"n":%d}' % number, partition=number % 2, timestamp=TIMESTAMP_MS)
    assert producer.flush(60) == 0
    sink = {
        "name": "copy",
        "connector.class": "JdbcSink",
        "topics": "numbers",
        "connection.url": f"jdbc:sqlite:{directory}/target.db",
        "auto.create": "true",
        "value.converter.schemas.enable": "false",
    }
    return ConnectRig(directory, connection).once(sink).failure


def copied_numbers(directory):
    with closing(sqlite3.connect(directory / "target.db")) as database:
        return [number for (number,) in database.execute("SELECT n FROM numbers ORDER BY n")]


def test_a_sink_of_0_5_writes_only_the_new_records(tmp_path):
    unpack_sample(SAMPLE, tmp_path)
    with small_broker(tmp_path / "data", KEEP_OFFSETS) as broker:
        assert produce_and_copy(tmp_path, broker, [4, 5]) is None
    assert copied_numbers(tmp_path) == [0, 1, 2, 3, 4, 5]


def test_the_epochs_of_0_5_reveal_a_restore(tmp_path):
    """The lost offsets get records with the same fingerprints, so only their epochs differ."""
    unpack_sample(SAMPLE, tmp_path)
    with small_broker(tmp_path / "restored", KEEP_OFFSETS) as broker:
        assert isinstance(produce_and_copy(tmp_path, broker, [2, 3, 4, 5]), SinkHistoryLost)
    assert copied_numbers(tmp_path) == [0, 1, 2, 3]
