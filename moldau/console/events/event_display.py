"""Formats stored events for the console's pages, and applies the masking rules.

The rules apply to an event's JSON, and to the headers `moldau.type`, `moldau.id` and `moldau.metadata`. The console has
no encryption keys, so it drops the ciphertext of personal fields and only marks them as encrypted.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from moldau.client.events.event_batches import METADATA_HEADER, TYPE_HEADER
from moldau.console.records.display import DisplayDecoder, json_text
from moldau.console.rendering.filters import plain
from moldau.console.rendering.json_markup import highlighted
from moldau.core.base.decoding import prepared
from moldau.core.protocol.batch import Record
from moldau.core.protocol.event_records import ID_HEADER
from moldau.eventstore.events.personal import ENVELOPE
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.records import CAUSATION_ID, CORRELATION_ID
from moldau.serialization.masks.rules import TopicMask

SHOWN_MAX = 2000  # longer texts are cut to this many characters; the record's own page shows the rest
_UNREADABLE = (msgspec.MsgspecError, ValueError, RecursionError)


class _Encrypted(msgspec.Struct):
    masks: list[tuple[list[Any], msgspec.Raw]]


class DisplayEvent(NamedTuple):
    """An event as a page shows it. `data` and `metadata` are HTML.

    `cause` is the stream and version of the event that caused this one, if any. `encrypted` has the paths of the
    personal fields, or is None if the event has none.
    """

    stream: str
    version: int
    partition: int
    offset: int
    time_ms: int
    type: str
    data: str
    is_truncated: bool
    encrypted: list[str] | None
    metadata: str
    correlation: str
    causation: str
    cause: tuple[str, int] | None


class EventDisplay:
    """Masks and formats the events of one topic.

    It does not mask stream names, which are the records' keys. If the topic's keys are masked, use only `type_of`.
    """

    def __init__(self, topic: str, mask: TopicMask) -> None:
        self._mask = mask
        self._decoder = DisplayDecoder(topic, mask)
        self._hidden_metadata = self._replacement(METADATA_HEADER)
        self._hides_id = self._replacement(ID_HEADER) is not None

    def _replacement(self, header: bytes) -> str | None:
        """Return the text that replaces a masked header's value, or None if the header is not masked."""
        return self._mask.header_text(header.decode())

    def type_of(self, type: str) -> str:
        """Return an event type for display, or its replacement text if types are masked."""
        hidden = self._replacement(TYPE_HEADER)
        return type if hidden is None else hidden

    def correlation_of(self, event: StoredEvent) -> str:
        """Return an event's correlation id, or an empty string if the id is masked."""
        return self._ids(event, _object(event.metadata))[0]

    def _ids(self, event: StoredEvent, metadata: dict[str, msgspec.Raw] | None) -> tuple[str, str]:
        """Return an event's correlation id and causation id.

        Each defaults to the id of the event itself. A masked id is returned as an empty string.
        """
        # Both values are ids of events, so a rule that masks event ids must hide them too.
        if self._hides_id or self._hidden_metadata is not None:
            return "", ""
        event_id = event.id or f"{event.stream}@{event.version}"
        stored = metadata or {}
        correlation, causation = (
            _text(stored[key]) if key in stored else event_id for key in (CORRELATION_ID, CAUSATION_ID)
        )
        return correlation, causation

    def shown(self, event: StoredEvent) -> DisplayEvent:
        """Convert a stored event to its masked, shortened and highlighted form."""
        data, encrypted = _without_envelope(event.data)
        if encrypted and self._mask.value:
            encrypted = []  # hide the paths, because they may contain keys from masked data
        value = self._decoder.shown(event.partition, Record(event.offset, event.time_ms, None, data)).value
        members = _object(event.metadata)
        correlation, causation = self._ids(event, members)
        if members is None:
            metadata = event.metadata.decode(errors="replace")
        else:
            rest = {key: raw for key, raw in members.items() if key not in (CORRELATION_ID, CAUSATION_ID)}
            metadata = msgspec.json.encode(rest).decode(errors="replace") if rest else ""
        if event.metadata and self._hidden_metadata is not None:
            metadata = self._hidden_metadata
        return DisplayEvent(
            event.stream,
            event.version,
            event.partition,
            event.offset,
            event.time_ms,
            type=self.type_of(event.type),
            data=(highlighted if value.structured else plain)(value.text[:SHOWN_MAX]),
            is_truncated=max(len(value.text), len(metadata)) > SHOWN_MAX,
            encrypted=encrypted,
            metadata=highlighted(metadata[:SHOWN_MAX]),
            correlation=correlation,
            causation=causation,
            cause=_cause(causation) if members and CAUSATION_ID in members else None,
        )


def _object(data: bytes) -> dict[str, msgspec.Raw] | None:
    """Return the undecoded members of a JSON object, or None if `data` is not one."""
    with suppress(*_UNREADABLE):
        return msgspec.json.decode(data or b"{}", type=dict[str, msgspec.Raw])
    return None


def _text(value: msgspec.Raw) -> str:
    with suppress(*_UNREADABLE):
        return json_text(msgspec.json.decode(value))
    return ""


def _without_envelope(data: bytes) -> tuple[bytes, list[str] | None]:
    """Return an event's JSON without its ciphertext, and the paths of its encrypted fields, if any."""
    if ENVELOPE.encode() in data and (members := _object(data)) and ENVELOPE in members:
        with suppress(*_UNREADABLE):
            entries = msgspec.json.decode(members.pop(ENVELOPE), type=prepared(list[_Encrypted]))
            paths = [".".join(map(str, path)) for entry in entries for path, _ in entry.masks]
            return msgspec.json.encode(members), paths
    return data, None


def _cause(event_id: str) -> tuple[str, int] | None:
    """Parse an event id of the form STREAM@VERSION. Return None for any other id."""
    stream, _, version = event_id.rpartition("@")
    return (stream, int(version)) if stream and version.isascii() and version.isdigit() and len(version) < 19 else None
