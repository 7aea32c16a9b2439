"""Quotas as plain values; against brokers: tests/interop/security/test_quotas.py.

Here: what goes over the wire.
"""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.admin import quotas
from moldau.client.config import Connection
from moldau.client.net import broker_pool
from moldau.core.base.errors import KafkaError
from moldau.core.protocol.messages.alter_client_quotas import AlterClientQuotasResponse, AlterResponseEntryData
from moldau.core.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)


def answering(monkeypatch: pytest.MonkeyPatch, answer: Any) -> list[Any]:
    asked: list[Any] = []

    def ask(request: Any, _response: Any) -> Any:
        asked.append(request)
        return answer

    monkeypatch.setattr(broker_pool, "BrokerPool", lambda _: nullcontext(SimpleNamespace(any=SimpleNamespace(ask=ask))))
    return asked


NOWHERE = Connection("localhost:1", {})


def test_quotas_are_listed_with_their_entities(monkeypatch: pytest.MonkeyPatch) -> None:
    entry = EntryData([EntityData("user", None)], [ValueData("producer_byte_rate", 5.0)])
    answering(monkeypatch, DescribeClientQuotasResponse(entries=[entry]))
    assert quotas.quotas(NOWHERE) == [quotas.ClientQuota({"user": None}, "producer_byte_rate", 5.0)]


def test_altering_quotas_sets_values_and_removes_those_that_are_none(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = answering(monkeypatch, AlterClientQuotasResponse())
    quotas.alter_quotas(NOWHERE, {"user": "a"}, {"producer_byte_rate": 5.0, "consumer_byte_rate": None})
    (entry,) = asked[0].entries
    assert [(op.key, op.value, op.remove) for op in entry.ops] == [
        ("producer_byte_rate", 5.0, False),
        ("consumer_byte_rate", 0.0, True),
    ]


def test_a_rejected_quota_raises_its_error(monkeypatch: pytest.MonkeyPatch) -> None:
    answering(monkeypatch, AlterClientQuotasResponse(entries=[AlterResponseEntryData(42, "no", [])]))
    with pytest.raises(KafkaError, match="no"):
        quotas.alter_quotas(NOWHERE, {"user": "a"}, {"nope": 5.0})
