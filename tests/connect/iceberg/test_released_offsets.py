"""An Iceberg sink continues from the offsets that release 0.6 (af202eb6b) stored in its table."""

import json
from pathlib import Path

import pytest
from pyiceberg.catalog import load_catalog

from moldau.client.config import Connection
from tests.streams.brokers import small_broker
from tests.support.apps.connect_rig import ConnectRig
from tests.support.samples import KEEP_RECORDS, unpack_sample

pytestmark = [pytest.mark.slow, pytest.mark.old_defaults]

CATALOG = "sqlite:///catalog.db"
SINK = {
    "name": "lake",
    "connector.class": "IcebergSink",
    "topics": "logs",
    "iceberg.tables": "lake.logs",
    "iceberg.catalog.uri": CATALOG,
    "iceberg.catalog.warehouse": "warehouse",
    "iceberg.tables.auto-create-enabled": "true",
}


def write_numbers(connection, numbers):
    """Write even numbers to partition 0, and odd numbers to partition 1."""
    producer = connection.producer({})
    for number in numbers:
        producer.produce("logs", json.dumps({"n": number}), partition=number % 2)
    assert producer.flush(60) == 0


def test_a_sink_of_0_6_appends_each_record_once(tmp_path, monkeypatch):
    """The release wrote the numbers 0 to 4 in two runs. Its group was then deleted, so only the table has offsets.

    The namespace has a relative location, so that the table's files can be unpacked into any folder.
    """
    unpack_sample(Path(__file__).with_name("table_af202eb6b.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)
    with small_broker(tmp_path / "data", KEEP_RECORDS) as broker:
        connection = Connection.build(f"{broker.host}:{broker.port}", "")
        write_numbers(connection, [5, 6])
        assert ConnectRig(tmp_path, connection).once(SINK).failure is None
    with load_catalog("iceberg", uri=CATALOG) as catalog:
        numbers = catalog.load_table("lake.logs").scan().to_arrow()["n"].to_pylist()
    assert sorted(numbers) == list(range(7))
