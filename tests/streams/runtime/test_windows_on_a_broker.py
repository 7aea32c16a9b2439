"""Chunks of partial aggregates and fragments of sessions on a real broker, over two runs with --once."""

import json
from collections import Counter
from datetime import timedelta

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.streams import App, count, hopping, session, tumbling
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic

BEGIN, RECORDS, WORDS = 1_700_000_000_000, 1200, 200
SECOND = timedelta(seconds=1)


def program():
    app = App("test")
    words = app.stream("words", value=str, idle=None).group_by("value")
    words.window(hopping(2 * SECOND, every=SECOND)).aggregate("hops", n=count()).to("hops")
    words.window(session(SECOND)).aggregate("sessions", n=count()).to("sessions")
    # These would never let --once end, if the clock alone moved them.
    words.window(tumbling(SECOND / 100), time="processing").aggregate("ticks", n=count())
    visits = words.window(session(SECOND / 100), time="processing").aggregate("visits", n=count())
    visits.group_by("n").aggregate("sizes", visits=count())
    return app


@pytest.mark.slow
def test_each_record_counts_once_in_each_of_its_windows(tmp_path):
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        connection, producer = Connection.build(address, ""), Producer({"bootstrap.servers": address})
        for topic, partitions in (("words", 2), ("hops", 1), ("sessions", 1)):
            make_topic(address, topic, partitions)
        for first in (0, RECORDS):
            for number in range(first, first + RECORDS):
                producer.produce("words", f"w{number % WORDS}", partition=number % 3 % 2, timestamp=BEGIN + number)
            for partition in range(2) if first else ():
                producer.produce("words", "last", partition=partition, timestamp=BEGIN + 60_000)
            assert producer.flush(30) == 0
            StreamWorker(program().plan(), connection, ShutdownFlag(), once=True).run()
        reader, totals = BulkReader(connection), {"hops": Counter(), "sessions": Counter()}
        reader.seek({(topic, 0): 0 for topic in totals})
        while len(reader.drained()) < len(totals):
            for part in reader.read(0.1):
                for row in (json.loads(record.value) for record in part.records()):
                    totals[part.topic][row["n"]] += 1
        reader.close()
    assert totals["sessions"] == {2 * RECORDS // WORDS: WORDS}
    assert sum(n * windows for n, windows in totals["hops"].items()) == 2 * 2 * RECORDS
