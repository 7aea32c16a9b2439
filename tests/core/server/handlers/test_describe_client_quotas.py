"""DescribeClientQuotas over the wire."""

from __future__ import annotations

from pathlib import Path

from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.connection import Wire


def test_quotas_are_listed_in_the_order_of_kafka(tmp_path: Path) -> None:
    """What Apache Kafka 4.3.1 answers when these were set in this order."""
    users = ("alice", "bob", "carol", "dave", None, "Zoë", "orders-team")
    keys = ("consumer_byte_rate", "request_percentage", "controller_mutation_rate")
    asked = [AlterEntryData([AlterEntityData("user", user)], [OpData("producer_byte_rate", 5.0)]) for user in users]
    asked.append(AlterEntryData([AlterEntityData("user", "alice")], [OpData(key, 6.0) for key in keys]))
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        for entry in asked:
            wire.call(AlterClientQuotasRequest([entry]), AlterClientQuotasResponse, 1)
        entries = wire.call(DescribeClientQuotasRequest([]), DescribeClientQuotasResponse, 1).entries or []
    assert [each.entity[0].entity_name for each in entries] == [
        "alice",
        "bob",
        "Zoë",
        None,
        "dave",
        "carol",
        "orders-team",
    ]
    assert [value.key for value in entries[0].values] == [
        "producer_byte_rate",
        "consumer_byte_rate",
        "controller_mutation_rate",
        "request_percentage",
    ]


def test_quotas_that_were_set_are_described(wire: Wire) -> None:
    entity = [AlterEntityData("user", "shown"), AlterEntityData("client-id", None)]
    ops = [OpData("producer_byte_rate", 7.0), OpData("consumer_byte_rate", 8.0)]
    wire.call(AlterClientQuotasRequest([AlterEntryData(entity, ops)]), AlterClientQuotasResponse, 1)
    for version in (0, 1):
        asked = DescribeClientQuotasRequest([ComponentData("user", 0, "shown")])
        answer = wire.call(asked, DescribeClientQuotasResponse, version)
        assert answer.error_code == 0
        assert answer.entries is not None
        (entry,) = answer.entries
        names = [(part.entity_type, part.entity_name) for part in entry.entity]
        assert names == [("client-id", None), ("user", "shown")]
        values = [(value.key, value.value) for value in entry.values]
        assert values == [("consumer_byte_rate", 8.0), ("producer_byte_rate", 7.0)]


def test_an_unknown_match_type_is_an_invalid_request(wire: Wire) -> None:
    asked = DescribeClientQuotasRequest([ComponentData("user", 7, None)])
    answer = wire.call(asked, DescribeClientQuotasResponse, 1)
    assert (answer.error_code, answer.error_message) == (42, "Unknown match type 7")
    assert answer.entries is None
