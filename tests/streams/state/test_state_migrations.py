"""Which stored values a processor's state type loses, and how functions migrate them."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from moldau.streams import App
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.processor_state import InvalidState, ProcessorStates


def struct(*fields):
    return msgspec.defstruct("State", fields, frozen=True)


CLASSES = {
    "struct": lambda name: struct((name, int, 0)),
    "required": lambda name: struct((name, int)),
    "dataclass": lambda name: make_dataclass("State", [(name, int, 0)]),
    "model": lambda name: pydantic.create_model("State", **{name: (int, 0)}),
    "typed dict": lambda name: TypedDict("State", {name: int}, total=False),
}
Old = struct(("saldo", int | None, 0))
New = struct(("balance", int, 0))


def edited(old, state, new, migrate=None, value_types=((), ())):
    store = KeyedStore()
    states = ProcessorStates(store, "p", old, value_types[0])
    states.load([b"key"])
    states.loaded[b"key"].state = state
    assert states.save() == []
    return ProcessorStates(KeyedStore(), "p", new, value_types[1], migrate).reading(store)


def rename(state):
    state["balance"] = state.pop("saldo")
    return state


@pytest.mark.parametrize("kind", CLASSES)
def test_a_renamed_field_is_lost_unless_it_is_migrated(kind):
    old, new = map(CLASSES[kind], ("saldo", "balance"))
    assert kind == "required" or edited(old, old(saldo=5), new).lost_fields() == {"saldo"}
    for function in rename, lambda state: new(balance=state["saldo"]):
        states = edited(old, old(saldo=5), new, {"saldo": function})
        assert (states.lost_fields(), states.get(b"key")) == (set(), new(balance=5))


def test_a_nested_field_is_named_by_its_path():
    old, new = (struct(("by_day", dict[int, frozenset[cls]]), ("main", cls)) for cls in (Old, New))
    state = old({1: frozenset({Old(1), Old(2)})}, Old(3))
    # The set also loses an item, because both become equal.
    assert edited(old, state, new).lost_fields() == {"by_day.*.*", "by_day.*.*.saldo", "main.saldo"}
    assert edited(old, state, struct(("main", Old))).lost_fields() == {"by_day"}


def test_an_undeclared_class_is_checked_and_migrated():
    assert edited(list, [Old(5)], list, None, ([Old], [New])).lost_fields() == {"*.saldo"}
    migrate = {"*.saldo": lambda items: [New(item["saldo"]) for item in items]}
    assert edited(list, [Old(5)], list, migrate, ([Old], [New])).get(b"key") == [New(5)]


def test_a_new_field_and_a_field_without_values_lose_nothing():
    more = struct(("n", int, 0), ("saldo", float, 0))
    assert not edited(Old, Old(None), New).lost_fields()
    assert not edited(Old, Old(5), more).lost_fields()
    assert not edited(dict[Old, int], {Old(5): 1}, dict[more, int]).lost_fields()


def test_an_old_migration_gets_only_the_states_with_its_field():
    newest = struct(("cents", int, 0), ("note", str, ""))
    assert edited(New, New(5), newest, {"saldo": lambda _: newest()}).lost_fields() == {"balance"}
    migrate = {"saldo": rename, "balance": lambda state: {"cents": state["balance"] * 100}}
    for state in Old(5), New(5), newest(500, "saldo"):
        assert edited(type(state), state, newest, migrate).get(b"key").cents == 500


def test_a_migration_keeps_the_types_of_the_other_fields():
    others = ("at", datetime), ("price", Decimal), ("pairs", list), ("lists", defaultdict[str, list]), ("last", deque)
    old, new = (struct(*others, (name, int, 0)) for name in ("saldo", "balance"))
    at = datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Prague"))
    fields = at, Decimal("1.50"), [(1, 2)], defaultdict(list), deque([1], 3), 5
    assert repr(edited(old, old(*fields), new, {"saldo": rename}).get(b"key")) == repr(new(*fields))


def test_a_faulty_migration_is_reported():
    assert edited(Old, Old(5), New, {"saldo": lambda state: state}).lost_fields() == {"saldo"}
    for function, message in (lambda state: state["x"], "failed.*KeyError"), (dict.clear, "must return the new state"):
        with pytest.raises(InvalidState, match=message):
            edited(Old, Old(5), New, {"saldo": function}).lost_fields()


def test_the_classes_of_collections_can_be_declared():
    recent = OrderedDict(a=Old(1), b=Old(2))
    recent.move_to_end("a")
    for kind, value in [
        (OrderedDict[str, Old], recent),
        (OrderedDict, OrderedDict({1: (2,)})),
        (Counter[str], Counter("aab")),
        (defaultdict[int, list[Decimal]], defaultdict(list, {1: [Decimal(2)]})),
        (deque[Old], deque([Old(1)], 2)),
    ]:
        cls = make_dataclass("Holder", [("items", kind)])
        for declared, state in (kind, value), (cls, cls(value)):
            App("app").stream("in").group_by_key().process("p", print, state=declared)
            assert repr(edited(declared, state, declared).get(b"key")) == repr(state)
