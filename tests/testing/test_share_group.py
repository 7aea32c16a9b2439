"""The share group of a test. The manual's page on work queues runs the fixture itself."""

from contextlib import ExitStack

import pytest
from confluent_kafka import AcknowledgeType

from moldau.testing.clients import ConsumerFactory, ProducerFactory
from moldau.testing.share_group import temporary_share_group
from tests.support.cli.commands import Commands


@pytest.mark.slow
def test_a_group_reads_earlier_records_has_dead_letters_and_leaves_nothing(broker, topic, capsys):
    clients = ExitStack()
    with temporary_share_group(broker, clients.callback) as group, clients:
        group.configure({"share.delivery.count.limit": 2})
        producer = ProducerFactory(broker.bootstrap_servers, clients.callback)()
        producer.produce(topic, b"job")
        producer.flush()
        consumer = group.consumer(topic)
        for delivery in (1, 2):
            (record,) = consumer.poll(60)
            assert record.delivery_count() == delivery
            consumer.acknowledge(record, AcknowledgeType.RELEASE)
        consumer.close()  # a second close does no harm
        letters = ConsumerFactory(broker.bootstrap_servers, clients.callback)(group.dead_letter_topic)
        assert letters.poll(60).value() == b"job"
    moldau = Commands(broker.bootstrap_servers, capsys)
    for command in ("group list", "export"):
        moldau(command)
        assert group.name not in moldau.out
