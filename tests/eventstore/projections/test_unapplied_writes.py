"""Writes that the checkpoint passes although no handler has failed on them."""

from __future__ import annotations

import asyncio
from uuid import UUID

import msgspec
import pytest
import sqlalchemy as sa

from moldau.eventstore import MemoryLog, Projection, Subscription, SyncStore, ViewTimeout
from tests.support.apps.accounts import EVENTS, Deposited, Opened


def test_a_wait_does_not_confirm_a_write_that_an_older_release_has_skipped(tmp_path):
    url = f"sqlite:///{tmp_path}/view.db"
    old = Projection("view", [])
    new = Projection("view", [])
    old.on(Opened)(lambda *_: None)
    new.on(Opened, Deposited)(lambda *_: None)
    with SyncStore("t", EVENTS, log=MemoryLog()) as store:
        written = store.append("a", [Deposited(1)])
        store.run(old.run, url, once=True)
        old.wait_for_sync(written, url, timeout=0)
        with pytest.raises(ViewTimeout, match="'deposited' were skipped"):
            new.wait_for_sync(written, url, timeout=0)
        store.run(new.run, url, once=True)
        new.wait_for_sync(written, url, timeout=0)
        store.append("a", [Deposited(1)])
        applied = store.append("b", [Opened("Ben")])
        store.run(old.run, url, once=True)
        new.wait_for_sync(applied, url, timeout=0)


def test_an_event_that_violates_a_deferred_constraint_is_parked(tmp_path):
    parent = sa.Column("parent", sa.ForeignKey("nodes.id", deferrable=True, initially="DEFERRED"))
    nodes = sa.Table("nodes", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), parent)
    engine = sa.create_engine(f"sqlite:///{tmp_path}/view.db")
    view = Projection("view", [nodes], max_parked=5)
    sa.event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA foreign_keys=ON"))
    view.on(Deposited)(lambda database, recorded: database.execute(nodes.insert().values(parent=recorded.event.amount)))
    with SyncStore("t", EVENTS, log=MemoryLog()) as store:
        for stream, amount in ("a", 1), ("b", 99), ("c", 1):
            store.append(stream, [Deposited(amount)])
        for _ in range(2):
            store.run(view.run, engine, once=True)
            assert [event.stream for event in asyncio.run(view.parked(engine))] == ["b"]
            asyncio.run(view.replay(engine))
    with engine.connect() as connection:
        assert connection.scalars(sa.select(parent)).all() == [1, 1]
    engine.dispose()


def test_a_repeated_transaction_gets_unchanged_events(tmp_path):
    class Listed(msgspec.Struct, tag="listed"):
        items: list[int]

    url = f"sqlite:///{tmp_path}/view.db"
    view = Projection("view", [], max_parked=5)
    seen = {}
    view.on(Listed)(lambda _, recorded: seen.update({recorded.stream: recorded.event.items.pop()}))
    with SyncStore("t", [Listed], log=MemoryLog()) as store:
        store.append("a", [Listed([1, 2])])
        store.append(UUID(int=1), [Listed([])])
        deletion = store.delete("c")
        store.run(view.run, url, once=True)
        view.wait_for_sync(deletion, url, timeout=0)
    assert seen == {"a": 2}
    assert asyncio.run(view.replay(url, UUID(int=1))) == 1


def test_handlers_that_miss_their_events_are_reported(tmp_path, caplog):
    class ByCard(Deposited, tag="by-card"): ...

    view = Projection("view", [])
    mail = Subscription("mail")
    view.on(Opened, Deposited)(lambda *_: None)
    mail.on(Deposited)(lambda _: None)
    with SyncStore("t", [Deposited, ByCard], log=MemoryLog()) as store:
        store.run(view.run, f"sqlite:///{tmp_path}/view.db", once=True)
        store.run(mail.run, once=True)
    own = [record for record in caplog.records if record.name == "moldau.eventstore"]
    warnings = [record.getMessage().partition(":")[0] for record in own if record.levelname == "WARNING"]
    assert warnings == ["projection view gets no Opened", "subscription mail skips ByCard"]
