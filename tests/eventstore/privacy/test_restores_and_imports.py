"""A subject stays forgotten when its events come back."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Annotated

import msgspec
import pytest

from moldau.eventstore import (
    Decider,
    Forgotten,
    MemoryLog,
    PastEvent,
    Personal,
    ProcessManager,
    SubjectForgotten,
    SyncStore,
)
from tests.support.brokers.restorable import RestorableBroker


class Joined(msgspec.Struct, tag="joined"):
    name: Annotated[str, Personal(mask="-")]


def test_an_import_can_be_repeated_after_forgetting():
    past = PastEvent("a", 1, Joined("Ann"), datetime(2020, 1, 1, tzinfo=UTC), "one")
    with SyncStore("t", [Joined], keys="sqlite://", log=MemoryLog()) as store:
        store.import_history([past])
        store.forget("a")
        assert store.import_history([past]).existing == 1
        with pytest.raises(SubjectForgotten):
            store.import_history([replace(past, version=2)])
        assert store.import_history([replace(past, version=2, event=Joined("-"))]).written == 1


@pytest.mark.slow
def test_a_lost_announcement_is_made_again(tmp_path):
    with RestorableBroker(tmp_path) as broker:
        opened = partial(
            SyncStore, "t", [Joined], keys=f"sqlite:///{tmp_path}/keys", bootstrap_servers=broker.bootstrap
        )
        with opened() as store:
            store.append("a", [Joined("Ann")])
            broker.back_up()
            store.forget("a")
        broker.restore()
        with opened() as store:
            assert [each.event for each in store.read_all()] == [Joined("-"), Forgotten("a")]


def test_a_rejection_survives_a_mask_in_the_name_of_its_stream():
    manager = ProcessManager("greeter")
    refusing = Decider(int, lambda *_: 1 / 0, lambda state, _: state)
    manager.on(Joined)(lambda process, recorded: process.send(refusing, recorded.event.name[0], "greet"))
    manager.on_rejected(str)(lambda process, _: process.state.update(failed=True))
    with SyncStore("t", [Joined], keys="sqlite://", log=MemoryLog()) as store:
        store.append("a", [Joined("Ann")])
        store.run(manager.run, once=True)
        store.forget("a")
        assert store.run(manager.load, "a").state == {"failed": True}


def test_a_shrunk_process_outlasts_a_personal_type_and_a_dropped_field():
    left = msgspec.defstruct("Left", [], tag="left")
    log = MemoryLog()
    log.sibling("processes").removes_deleted = True
    old = ProcessManager(
        "greeter", msgspec.defstruct("State", [("kept", int, 7), ("dropped", int, 0)]), keep_finished=0
    )
    new = ProcessManager("greeter", msgspec.defstruct("State", [("kept", int, 0)]))
    old.on(left)(lambda process, _: process.finish())
    new.on(left, Joined)(lambda process, _: process.finish())
    with SyncStore("t", [Joined, left], keys="sqlite://", log=log) as store:
        store.append("a", [left()])
        for _ in range(2):
            store.run(old.run, once=True)
        assert store.run(new.load, "a").state.kept == 7
