"""Items to a file and back."""

from __future__ import annotations

import pytest

from moldau.client.declarative.documents import documents
from moldau.client.declarative.export import FORMATS, render
from moldau.client.declarative.items import HIDDEN, DeclaredState, ItemKey, ItemValue, PasswordSource, TopicSize
from moldau.client.declarative.native_format import declare, entity_text
from moldau.client.declarative.planner import plan

ODD = 'a "b" \\ # {x}: é\u2028\x7f'
ITEMS: dict[ItemKey, ItemValue] = {
    ItemKey("topic", "orders"): TopicSize(3, 1),
    ItemKey("topic", "a.b"): TopicSize(1, 1),
    ItemKey("topic", "1"): TopicSize(1, 1),
    ItemKey("setting", "a.b", "retention.ms"): "1000",
    ItemKey("user", ODD, "SCRAM-SHA-512"): PasswordSource(),
    ItemKey("user", "no", "SCRAM-SHA-256"): PasswordSource(),
    ItemKey("acl", 'allow "User:a b" read on topic prefixed x'): None,
    ItemKey("quota", "user=a,client-id=<default>", "request_percentage"): 12.5,
    ItemKey("quota", "ip=10.0.0.1", "connection_creation_rate"): 1048576.0,
    # The user of a client certificate.
    ItemKey("quota", entity_text({"user": "CN=a,O=b,ip=c", "client-id": 'x, "y"'}), "producer_byte_rate"): 7.0,
    ItemKey("connector", "logs"): {"name": "logs", "x": ODD, "password": "pencil", "db.password": "${file:/run/s:p}"},
}


@pytest.mark.parametrize("form", FORMATS)
def test_an_export_reads_back_equal_and_has_no_passwords(form: str) -> None:
    text = render(ITEMS, form)
    assert "pencil" not in text
    assert HIDDEN in text
    wanted = DeclaredState()
    for document in documents(f"a.{form}", text.encode()):
        declare(document, "a", wanted)
    assert wanted.items.keys() == ITEMS.keys()
    assert plan(wanted.items, ITEMS, []) == ([], [], [], ())


@pytest.mark.parametrize("form", FORMATS)
def test_an_empty_export_is_a_valid_file(form: str) -> None:
    assert list(documents(f"a.{form}", render({}, form).encode())) == []
