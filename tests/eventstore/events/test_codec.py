"""Which types a store can have, and what is said of the others."""

from __future__ import annotations

import sys
from typing import Any

import msgspec
import pytest

from moldau.eventstore.errors import InvalidEvent, UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent
from tests.support.apps.accounts import EVENTS, Deposited, Opened


class Untagged(msgspec.Struct):
    x: int


class Twice(msgspec.Struct, tag="deposited"):
    x: int


class Elsewhere(msgspec.Struct, tag="elsewhere", tag_field="kind"):
    x: int


def stored(type: str, data: bytes, metadata: bytes = b"") -> StoredEvent:
    return StoredEvent(
        stream="acc", version=3, partition=1, offset=7, time_ms=0, type=type, id="", data=data, metadata=metadata
    )


def test_events_are_stored_by_their_tag() -> None:
    codec = EventCodec(EVENTS, {})
    assert codec.encode(Deposited(3)) == EncodedEvent("deposited", b'{"type":"deposited","amount":3}')
    both = [codec.encode(event) for event in (Opened("Ann"), Deposited(3))]
    assert [codec.decode(stored(*each)) for each in both] == [Opened("Ann"), Deposited(3)]
    assert codec.decode_many([stored(*each) for each in both]) == [Opened("Ann"), Deposited(3)]
    assert EventCodec([Deposited], {}).decode(stored(*both[1])) == Deposited(3)


@pytest.mark.parametrize(
    ("events", "upcast", "problem"),
    [
        ([], {}, "at least one event type"),
        ([Untagged], {}, "Untagged needs a tag as its stored name"),
        ([dict], {}, "not a msgspec.Struct"),
        ([Deposited, Twice], {}, "two types have the tag 'deposited'"),
        ([Deposited, Elsewhere], {}, "the same tag_field"),
        ([Deposited], {"deposited": dict}, "Give that type a new tag"),
    ],
)
def test_invalid_event_types_and_upcasters_are_rejected(
    events: list[Any], upcast: dict[str, Any], problem: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        EventCodec(events, upcast)


def test_an_undecodable_event_is_reported_with_its_place() -> None:
    codec = EventCodec(EVENTS, {"old": lambda fields: Deposited(**fields)})
    assert codec.decode(stored("old", b'{"type":"old","amount":3}')) == Deposited(3)
    where = r"stream 'acc', version 3 \(partition 1, offset 7\)"
    with pytest.raises(UnknownEvent, match=f"{where} does not match its type 'deposited': .*int"):
        codec.decode(stored("deposited", b'{"type":"deposited","amount":"3"}'))
    with pytest.raises(UnknownEvent, match=f"{where} is of type 'new': add its struct to `events`"):
        codec.decode(stored("new", b'{"type":"new"}'))
    with pytest.raises(UnknownEvent, match=where):
        codec.decode(stored("old", b"no json"))


@pytest.mark.slow
def test_text_and_nesting_that_a_reader_could_fail_on_are_rejected() -> None:
    class Noted(msgspec.Struct, tag="noted"):
        value: Any

    codec = EventCodec([Noted], {})
    with pytest.raises(InvalidEvent, match="surrogates"):
        codec.encode(Noted("\ud800"))
    nested: list[Any] = []
    for depth in range(sys.getrecursionlimit()):
        nested = [nested]
        try:
            payload = codec.encode(Noted(nested))
        except InvalidEvent:
            assert depth > 500
            break

    def decode_below(frames: int) -> Any:
        return decode_below(frames - 1) if frames else codec.decode(stored(*payload))

    assert isinstance(decode_below(100), Noted)
