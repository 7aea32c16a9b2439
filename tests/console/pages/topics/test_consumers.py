"""Who reads a topic, and how far behind that group is in it."""

from __future__ import annotations

from confluent_kafka import TopicPartition

from moldau.client.config import Connection
from moldau.console.forms.produce_form import send
from tests.support.brokers.in_process import InProcessBroker
from tests.support.console.asgi_client import Web


def test_the_page_lists_the_groups_of_a_topic_with_their_lag(web: Web, broker: InProcessBroker) -> None:
    connection = Connection.build(f"127.0.0.1:{broker.port}", "")
    for name in ("read", "unread"):
        web.post("/topics", {"name": name, "partitions": "1", "replicas": ""})
        for _ in range(3):
            send(connection, name, None, b"x", [])
    consumer = connection.consumer({"group.id": "readers <b>"})
    consumer.commit(offsets=[TopicPartition("read", 0, 1)], asynchronous=False)
    consumer.close()
    page = web.get("/topics/read/consumers")
    assert "readers <b> empty 0 2 " in page.text
    assert "No group reads this topic." in web.get("/topics/unread/consumers").text
