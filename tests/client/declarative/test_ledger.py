"""What earlier runs made."""

from __future__ import annotations

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.declarative.items import ItemKey
from moldau.client.declarative.ledger import Ledger, topic_of

ORDERS = ItemKey("topic", "orders")
BOB = ItemKey("user", "bob", "SCRAM-SHA-512")


def made(connection: Connection, name: str) -> dict[ItemKey, str]:
    ledger = Ledger(connection, Admin(connection), name)
    ledger.load()
    return ledger.made


def test_each_set_loads_only_its_own_entries(connection: Connection) -> None:
    assert made(connection, "mine") == {}
    cluster = Admin(connection)
    Ledger(connection, cluster, "mine").record({})
    Ledger(connection, cluster, "mine").record({ORDERS: "id", BOB: ""})
    Ledger(connection, cluster, "theirs").record({ORDERS: "other"})
    assert made(connection, "mine") == {ORDERS: "id", BOB: ""}
    Ledger(connection, cluster, "mine").record({ORDERS: None})
    assert (made(connection, "mine"), made(connection, "theirs")) == ({BOB: ""}, {ORDERS: "other"})


def test_malformed_records_are_skipped(connection: Connection) -> None:
    ledger = Ledger(connection, Admin(connection), "mine")
    for key, value in ((None, b"x"), (b"x", b"{}"), (b'["mine","topic"]', b"{}"), (b'["mine","a","b","c"]', b"x")):
        ledger._take(key, value)
    assert ledger.made == {}


def test_a_new_set_has_its_own_topic_and_an_old_one_stays(connection: Connection) -> None:
    cluster = Admin(connection)
    Ledger(connection, cluster, "default").prepare()
    producer = connection.producer({})
    producer.produce("_moldau-applied", b'{"id":"V797"}', b'["old","topic","orders",""]')  # as release 0.2 writes it
    assert producer.flush(30) == 0
    assert made(connection, "old") == {ORDERS: "V797"}
    Ledger(connection, cluster, "old").record({BOB: ""})
    Ledger(connection, cluster, "new").record({BOB: ""})
    assert (made(connection, "old"), made(connection, "new")) == ({ORDERS: "V797", BOB: ""}, {BOB: ""})
    topics = [Ledger(connection, cluster, name).topic for name in ("old", "new")]
    assert topics == ["_moldau-applied", "_moldau-applied-new"]
    assert len({topic_of(name).replace(".", "_") for name in ("a.b", "a_b", "a-b", "a b")}) == 4
