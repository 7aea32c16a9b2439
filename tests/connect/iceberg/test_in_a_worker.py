"""The Iceberg sink with a worker and a broker."""

from __future__ import annotations

import json
from datetime import date
from decimal import Decimal

import pytest

from moldau.connect.converters import create_converter
from moldau.connect.converters.types_header import RecordTypes, pack_types
from moldau.connect.records import Schema
from moldau.serialization.changes.headers import TYPES_HEADER
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.iceberg_lake import TABLE, Lake
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

SINK = {"name": "c", "connector.class": "org.apache.iceberg.connect.IcebergSinkConnector", "topics": "lines"}


def test_captured_changes_become_a_history_with_their_types(rig: ConnectRig, lake: Lake) -> None:
    row = Schema("struct", optional=True, fields={"price": Schema("decimal", scale=2), "day": Schema("date")})
    schema = Schema("struct", fields={"op": Schema("string"), "before": row, "after": row})
    order = {"price": Decimal("12.50"), "day": date(2026, 3, 14)}
    events = [{"op": "c", "before": None, "after": order}, {"op": "d", "before": order, "after": None}]
    converter = create_converter("JsonConverter", {"schemas.enable": "false"})
    for event in events:
        rig.produce(converter.encode(event, schema), [(TYPES_HEADER, pack_types(RecordTypes(None, schema)))])
    rig.produce(None)
    assert rig.once(SINK | lake.settings).failure is None
    assert lake.rows() == events


def test_several_tasks_create_and_fill_one_table(rig: ConnectRig, lake: Lake) -> None:
    make_topic(rig.connection.bootstrap, "wide", 3)
    producer = rig.connection.producer({})
    for number in range(90):
        value = {"n": number, f"field{number % 3}": number}
        producer.produce("wide", json.dumps(value).encode(), partition=number % 3)
    producer.flush()
    settings = {"topics": "wide", "tasks.max": "3", "buffer.max.bytes": "1", "consumer.override.max.poll.records": "10"}
    with rig.worker() as worker:
        assert len(worker.create(SINK | lake.settings | settings).tasks) == 3
        wait_until(lambda: lake.catalog.table_exists(TABLE) and lake.table.scan().count() >= 90)
    assert [row[f"field{int(row['n']) % 3}"] for row in lake.rows()] == list(range(90))
