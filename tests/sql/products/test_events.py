"""`events` has the rows that a store's own reader returns."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

from moldau.client.config import Connection
from moldau.eventstore import Personal, SyncStore, event_context
from moldau.sql import Database, QueryError
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow


class Joined(msgspec.Struct, tag="joined"):
    member: str
    email: Annotated[str, Personal(mask="-", subject="member")]


class Paid(msgspec.Struct, tag="paid"):
    amount: int


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    with (
        small_broker(tmp_path_factory.mktemp("events")) as broker,
        Database(Connection.build(f"127.0.0.1:{broker.port}", "")) as database,
    ):
        yield database


def test_events_lack_deleted_streams_receipts_and_personal_data(database: Database, tmp_path: Path) -> None:
    store = SyncStore("club", [Joined, Paid], keys=f"sqlite:///{tmp_path}/keys", partitions=2)
    store.connect(database.connection)
    with store:
        assert database.query("SELECT count(_stream) FROM events('club')").rows() == [(0,)]
        store.append("gone", [Paid(1)])
        store.append("ann", [Joined("ann", "ann@example.org"), Paid(5)], id="first")
        with event_context(correlation_id="campaign", user="eve"):
            store.append("bob", [Paid(7)])
        store.delete("gone")
        expected = [
            (event.stream, event.version, event.id, event.correlation_id, event.causation_id, event.time_ms)
            for event in store.read_all()
            if event.stream != "gone"
        ]
        store.forget("ann")
    columns = "_stream, _version, _id, _correlation_id, _causation_id, epoch_ms(_timestamp)"
    result = database.query(f"SELECT {columns} FROM events('club') ORDER BY ALL")
    assert (result.rows(), result.warnings) == (sorted(expected), [])
    assert database.query(
        "SELECT _type, amount, email, _metadata->>'user' FROM events('club') ORDER BY ALL"
    ).rows() == [
        ("joined", None, "(encrypted)", None),
        ("paid", 5, None, None),
        ("paid", 7, None, "eve"),
    ]
    assert "moldau.personal" not in database.query("FROM events('club')").columns
    assert database.query("FROM events('club') WHERE _offset = 0 AND amount = 1").rows() == []
    with Database(database.connection, masks=lambda _: lambda record: record._replace(key="*")) as masked:
        for table in ("topic", "latest", "records"):
            shown = repr(masked.query(f"FROM {table}('club')").rows())
            assert "gone" not in shown
            assert "campaign" not in shown
            assert "subject" not in shown


def test_an_ordinary_topic_is_rejected(database: Database) -> None:
    make_topic(database.connection.bootstrap, "plain", 1)
    with pytest.raises(QueryError, match=r"topic\('plain'\)"):
        database.query("FROM events('plain')")
