"""An event that lacks a field reads the same each time, or is rejected."""

import collections
import contextvars
import copy
import dataclasses
import datetime
import functools
import itertools
import os
import random
import time
import uuid
from decimal import Decimal
from typing import Any

import msgspec
import pydantic
import pytest

from moldau.eventstore import InvalidEvent, UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.logs.log import StoredEvent

TENANT = contextvars.ContextVar("tenant", default="a")


def struct(factory: Any) -> Any:
    return msgspec.defstruct("New", [("added", Any, msgspec.field(default_factory=factory))], tag="e", frozen=True)


def dataclass(factory: Any) -> Any:
    return dataclasses.make_dataclass("New", [("added", Any, dataclasses.field(default_factory=factory))], frozen=True)


def model(factory: Any) -> Any:
    return pydantic.create_model(
        "New", __config__={"frozen": True}, added=(Any, pydantic.Field(default_factory=factory))
    )


def read(kind: Any, **fields: Any) -> Any:
    record = StoredEvent(
        stream="acc",
        version=1,
        partition=0,
        offset=0,
        time_ms=0,
        type="e",
        id="",
        data=msgspec.json.encode({"type": "e", **fields}),
    )
    return EventCodec({"e": kind}, {}).decode_many([record])[0]


def this_year() -> int:
    return datetime.datetime.now().year


@pytest.mark.parametrize("define", [struct, dataclass, model])
def test_a_varying_factory_is_rejected_only_where_the_field_is_missing(define: Any) -> None:
    for factory in (
        uuid.uuid4,
        datetime.date.today,
        functools.partial(datetime.datetime.now, datetime.UTC),
        itertools.count().__next__,
        lambda: int(time.time()),
        lambda: [this_year()],
        lambda: random.random() < 2,
        lambda: os.environ.get("REGION"),
        lambda: TENANT.get().upper(),
        struct(datetime.date.today),
    ):
        assert read(define(factory), added=1, removed=2).added == 1
        with pytest.raises(UnknownEvent, match=r"lacks `New\.added`.*constant default"):
            read(define(factory))


@pytest.mark.parametrize("define", [struct, dataclass, model])
def test_constant_factories_fill_old_events(define: Any) -> None:
    factory: Any
    for factory in (
        list,
        collections.OrderedDict,
        lambda: Decimal("0.00"),
        lambda: datetime.time(9),
        lambda: uuid.UUID(int=0),
        lambda: uuid.uuid5(uuid.NAMESPACE_DNS, "a"),
        lambda: copy.deepcopy({"now": []}),
        dataclass(list),
        model(lambda: ["a"]),
    ):
        assert read(define(factory)).added == factory()


@pytest.mark.parametrize("define", [struct, dataclass, model])
def test_nested_objects_are_checked(define: Any) -> None:
    inner: Any = define(uuid.uuid4)
    whole = {"added": 1}
    shapes: list[tuple[Any, Any]] = [
        (inner | None, lambda item: item),
        (list[inner], lambda item: [whole, item]),
        (frozenset[inner], lambda item: [whole, item]),
        (dict[int, tuple[str, inner]], lambda item: {"1": ["a", item]}),
    ]
    for declared, shape in shapes:
        outers: list[Any] = [msgspec.defstruct("Outer", [("value", declared)], tag="e")]
        if define is not struct:
            outers.append(pydantic.create_model("Outer", value=declared))
        for outer in outers:
            assert read(outer, value=shape(whole)).value
            with pytest.raises(UnknownEvent, match=r"New\.added"):
                read(outer, value=shape({}))


def test_aliases_and_factories_that_take_the_other_fields_are_stable() -> None:
    class Booked(pydantic.BaseModel):
        reference: str = pydantic.Field(default_factory=lambda: uuid.uuid4().hex, alias="ref")
        label: str = pydantic.Field(default_factory=lambda fields: fields["reference"].upper())

    assert read(Booked, ref="a").label == "A"


def test_a_new_event_that_omits_such_a_field_is_not_appended() -> None:
    kind = struct(uuid.uuid4)
    with pytest.raises(InvalidEvent, match=r"New\.added"):
        EventCodec([kind], {}).encode(kind(msgspec.UNSET))
