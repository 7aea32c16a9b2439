"""Queries over stored records give the same result on Moldau and on Apache Kafka."""

from __future__ import annotations

import pytest
from confluent_kafka import Producer

from moldau import sql
from tests.support.stored_topics import Sent, Topics


@pytest.mark.parametrize("server", ["broker", pytest.param("apache_kafka", marks=pytest.mark.external)])
def test_a_query_reads_only_committed_records(request: pytest.FixtureRequest, server: str) -> None:
    bootstrap = request.getfixturevalue(server).bootstrap
    topic = Topics(bootstrap).new([Sent({"n": n}, "a", timestamp=n * 1000) for n in (1, 5, 2)], 2)
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic, "compression.type": "zstd"})
    producer.init_transactions(60)
    for value, end in ((6, producer.commit_transaction), (7, producer.abort_transaction), (8, producer.flush)):
        producer.begin_transaction()
        producer.produce(topic, b'{"n":%d}' % value, "a", 0)
        producer.flush(30)
        end(30)
    with sql.connect(bootstrap) as database:
        assert database.query(f"SELECT n FROM {topic} WHERE _timestamp > to_timestamp(3)").rows() == [(5,), (6,)]
        assert database.query(f"SELECT n FROM latest('{topic}')").rows() == [(6,)]
    producer.abort_transaction(30)
