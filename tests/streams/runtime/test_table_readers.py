"""No record overtakes a row that was in its table's topic before it."""

import json
from unittest.mock import Mock

import msgspec
import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.client.model import LATEST
from moldau.streams import App
from moldau.streams.runtime import table_readers
from tests.streams.brokers import small_broker
from tests.streams.runtime.test_worker import User, View, working
from tests.support.wire.topic_admin import make_topic


def program():
    app = App("ordered")
    views = app.stream("views", value=View, partitioned_by_key=True)
    joined = views.join(app.table("users", value=User))  # the views stay, and the users take a transaction longer
    joined.join(app.global_table("everyone", value=User), on="user", prefix="global_").to("joined")
    return app


@pytest.mark.slow
def test_each_record_gets_the_row_that_was_written_just_before_it(tmp_path):
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection = Connection.build(address, "")
        for topic, count in (("users", 3), ("everyone", 3), ("views", 2), ("joined", 1)):
            make_topic(address, topic, count)
        settings = {"bootstrap.servers": address, "partitioner": "murmur2_random"}
        producer = Producer(settings)
        rows = Producer({**settings, "transactional.id": "rows"})
        rows.init_transactions(30)

        def write_users_and_views(version):
            rows.begin_transaction()  # its marker is the last offset of a table's partition
            for number in range(6):
                for topic in ("users", "everyone"):
                    rows.produce(topic, msgspec.json.encode(User(str(version))), f"u{number}", timestamp=version)
            rows.commit_transaction(30)
            while reader.offsets(tables, LATEST) != reader.offsets(tables, LATEST, with_open=True):
                reader.read(0.01)
            for number in range(6):
                producer.produce("views", msgspec.json.encode(View(f"u{number}")), f"u{number}", timestamp=version)
            assert producer.flush(30) == 0

        def joined(count):
            found = []
            for _ in range(600):
                found += [
                    (each.timestamp, json.loads(each.value)) for part in output.read(0.1) for each in part.records()
                ]
                if len(found) >= count:
                    break
            return sorted((time, int(row["country"]), int(row["global_country"])) for time, row in found)

        tables = [(topic, partition) for topic in ("users", "everyone") for partition in range(3)]
        with BulkReader(connection) as reader, BulkReader(connection) as output:
            output.seek({("joined", 0): 0})
            write_users_and_views(1)
            write_users_and_views(2)
            with working(connection, program), working(connection, program):
                assert joined(12) == [(1, 1, 1)] * 6 + [(2, 2, 2)] * 6
                for version in (3, 4, 5):
                    write_users_and_views(version)
                    assert joined(6) == [(version,) * 3] * 6


def test_the_held_records_of_a_lost_partition_never_pass(monkeypatch):
    monkeypatch.setattr(table_readers, "BulkReader", lambda _: Mock(offsets=Mock(return_value={("users", 0): 1})))
    tables = Mock()
    tables.awaited.return_value = [("users", 0)]
    tables.have_rows.return_value = False
    barrier = table_readers.TableBarrier(Mock(), Mock(join_tables=tables), Mock(positions={}, limits={}))
    lost, kept = (
        FetchedPartition(topic="views", partition=partition, position=5, next_position=7, batches=[], end=7)
        for partition in range(2)
    )
    assert barrier.passed([lost, kept]) == []
    barrier.forget([("views", 0)])
    assert barrier.positions == {("views", 1): 5}
    tables.have_rows.return_value = True
    assert barrier.passed([]) == [kept]
