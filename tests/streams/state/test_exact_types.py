"""A processor's state is read back with the types that it had."""

from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import IntEnum
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from moldau.streams import App, StateMismatch, TestDriver
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.processor_state import ProcessorStates


class Seen(msgspec.Struct, frozen=True):
    items: Any


@dataclass(frozen=True)
class Box:
    items: Any


class Model(pydantic.BaseModel):
    items: Any


class Pair(NamedTuple):
    left: Any
    right: Any


class Level(IntEnum):
    LOW = 1


PRAGUE = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Prague"))
VALUES = [
    (1, ("a", [2])),
    {1},
    frozenset({(1, 2)}),
    {1: (2,), "1": {3}},
    {(1, 2): 3},
    {date(2026, 1, 2): 1},
    PRAGUE,
    PRAGUE.replace(tzinfo=None),
    time(1, tzinfo=timezone(timedelta(hours=2))),
    timedelta(-1, 2, 3),
    Decimal("1.50"),
    UUID(int=1),
    bytearray(b"a"),
    float("nan"),
    Level.LOW,
    Counter("aab"),
    OrderedDict(a=1),
    defaultdict(list, a=[(1,)]),
    Seen((1,)),
    Box({2}),
    Model(items=(3,)),
    Pair((1,), 2),
]


def stored(kind, state):
    store = KeyedStore()
    states = ProcessorStates(store, "p", kind)
    states.load([b"key"])
    states.loaded[b"key"].state = state
    assert states.save() == []
    return store


def read(store, kind):
    return ProcessorStates(store, "p", kind).get(b"key")


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_a_value_in_an_untyped_place_keeps_its_type(value):
    for state in [value], {"a": value, 1: value}, Seen(value), Box(value), Model(items=value), Pair(0, value):
        for kind in type(state), Any:
            assert repr(read(stored(kind, state), kind)) == repr(state)


@pytest.mark.parametrize(
    ("kind", "state"),
    [
        (float, 1),
        (list[float], [1, 2.0]),
        (list[int], (1,)),
        (datetime, PRAGUE),
        (set, {Decimal(1)}),
        (dict[str, int], Counter("a")),
    ],
)
def test_the_declared_type_converts_nothing(kind, state):
    assert repr(read(stored(kind, state), kind)) == repr(state)


def test_a_changed_state_type_applies():
    class More(msgspec.Struct):
        items: list
        n: int = 0

    assert read(stored(Seen, Seen([(1,)])), More) == More([(1,)])
    assert read(stored(list, [(1,)]), list[set[int]]) == [{1}]


def test_a_class_that_cannot_be_restored_is_reported(caplog, monkeypatch):
    assert read(stored(dict, defaultdict(lambda: 0, a=(1,))), dict) == {"a": (1,)}
    assert "<lambda>. That type cannot be restored" in caplog.text
    store = stored(list, [Box(1)])
    monkeypatch.delitem(globals(), "Box")
    with pytest.raises(StateMismatch, match="no longer has the class"):
        read(store, list)


def test_states_with_and_without_a_patch_are_read():
    states = ProcessorStates(KeyedStore(), "p", list)
    plain = b"\x91\x91\x91\x07"
    assert states.decoded(plain).state == [[7]]
    assert states.decoded(b"\xc1\x92\xc4\x04" + plain + b"\x81\0\x92\xa4list\x92\xa5tuple\x92\xc0\x07").state == [(7,)]


def test_an_undone_call_and_a_restart_keep_the_types():
    class Login(msgspec.Struct):
        device: str

    def on_login(login, ctx):
        ctx.state = ctx.state or []
        if (login,) not in ctx.state:
            ctx.state.append((login,))
            ctx.emit(len(ctx.state) // len(login.device))

    app = App("app")
    logins = app.stream("logins", value=Login, errors="skip")
    logins.group_by_key().process("new", on_login, state=list, value=int).to("out")
    driver = TestDriver(app)
    for _ in range(2):
        for device in "a", "", "a", "b":
            driver.put("logins", Login(device), key="ann")
        driver.run()
        driver.restart()
    assert [record.json() for record in driver.read("out")] == [1, 2]
