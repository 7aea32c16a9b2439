"""Values and factories that look harmless, but would not read back the same."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, TypedDict
from uuid import UUID

import msgspec
import pytest

from moldau.eventstore import InvalidEvent, Personal, UnknownEvent, register_codec
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.logs.log import StoredEvent


@dataclass
class Audit:
    day: date = field(default_factory=date.today)


class Dated(TypedDict):
    day: date


class OrderId(UUID): ...


def event_with(*declaration):
    kind = msgspec.defstruct("Event", [("value", *declaration)], tag="event")
    return kind, EventCodec([kind], {})


def imports_its_clock():
    import datetime

    return datetime.date.today()


@pytest.mark.parametrize("factory", [lambda: Audit(), imports_its_clock])
def test_todays_date_is_not_given_to_an_old_event(factory):
    _, codec = event_with(Audit | date, msgspec.field(default_factory=factory))
    with pytest.raises(UnknownEvent, match="default factory"):
        codec.decode(
            StoredEvent(
                stream="a", version=1, partition=0, offset=0, time_ms=0, type="event", id="", data=b'{"type":"event"}'
            )
        )


@pytest.mark.parametrize("declared", [Dated, Audit])
def test_a_dict_loses_no_key(declared):
    kind, codec = event_with(declared)
    codec.encode(kind({"day": date.min}))
    with pytest.raises(InvalidEvent, match="would be lost"):
        codec.encode(kind({"day": date.min, "by": "Ann"}))


def test_a_subclass_of_uuid_keeps_its_class():
    kind, codec = event_with(OrderId)
    assert type(codec.round_trip(kind(OrderId(int=1)))[1].value) is OrderId


@dataclass
class Contact:
    email: Annotated[str, Personal(mask="")]


def test_a_codec_does_not_hide_a_personal_field():
    class Box:
        def __init__(self, contact):
            self.contact = contact

    register_codec(Box, encode=lambda box: box.contact, decode=lambda fields: Box(Contact(**fields)))
    kind, codec = event_with(Box)
    with pytest.raises(InvalidEvent, match="plain text"):
        codec.encode(kind(Box(Contact("ann@example.org"))))


def test_an_upcasters_json_values_get_their_declared_types():
    kind, _ = event_with(list[Audit])
    codec = EventCodec([kind], {"old": lambda fields: kind(fields["audits"])})
    stored = StoredEvent(
        stream="a",
        version=1,
        partition=0,
        offset=0,
        time_ms=0,
        type="old",
        id="",
        data=b'{"audits":[{"day":"0001-01-01"}]}',
    )
    assert codec.decode(stored) == kind([Audit(date.min)])
