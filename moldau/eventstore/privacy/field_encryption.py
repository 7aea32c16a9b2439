"""The personal fields of new events are encrypted with AES-256-GCM, and those of stored events decrypted or masked.

- Each record lists its own encrypted fields and masks, so fields can be renamed. Other Kafka clients, and Moldau before
  0.3, see `(encrypted)`.
- An upcaster gets the plain values or the masks. If it splits an event, the markers of all parts apply. Return the same
  number of parts for masks, so that their ids stay the same.
- A field that becomes personal later is masked in old events too, but their records keep the plain value.
- For a forgotten subject, only the mask or `None` can be appended. Even the retry of an earlier append raises
  `SubjectForgotten`.
- Errors name the field but never its value, and omit the messages of validators and upcasters.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.core.base.decoding import prepared
from moldau.eventstore.errors import InvalidEvent, StoreError, SubjectForgotten, UnknownEvent
from moldau.eventstore.events.codec import EventCodec, MaskedUpcast, is_encrypted, place_of
from moldau.eventstore.events.event_types import WRAPPED
from moldau.eventstore.events.personal import FORGOTTEN_TYPE, Forgotten
from moldau.eventstore.events.personal_fields import PersonalValue, personal_values
from moldau.eventstore.events.split import Split
from moldau.eventstore.events.typed_json import JsonMismatch, parse_exactly
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent
from moldau.eventstore.privacy import envelope
from moldau.eventstore.privacy.envelope import Entry, Key
from moldau.eventstore.privacy.keyring import SUBJECT_RULE, Keyring, is_subject


class _PersonalPart(NamedTuple):
    """An event with personal values: its number among the events of its record, its stored name, and its JSON."""

    number: int
    name: str
    tree: Any
    values: list[PersonalValue]


class FieldEncryption:
    """Only a store with `keys` has one. It works on stored JSON. Methods raise KeyMissing and KeysUnavailable."""

    def __init__(self, codec: EventCodec, keyring: Keyring) -> None:
        self._codec = codec
        self.keyring = keyring

    async def protect(self, stream: str, event: Any, encoded: EncodedEvent) -> EncodedEvent:
        """The event with its personal fields encrypted. Raises InvalidEvent, SubjectForgotten."""
        if type(event) not in self._codec.personal_types:
            return encoded
        name = type(event).__name__
        try:
            tree, values = _located(event, encoded.data, stream)
        except JsonMismatch as error:
            raise InvalidEvent(f"{name} was not appended: {error}") from None
        if not values:
            return encoded
        if not isinstance(tree, dict) or not values[0].path:
            raise InvalidEvent(f"{name} was not appended: personal values need an event with named fields")
        self._check_masks(name, encoded, values)
        keys = {}
        for subject in dict.fromkeys(each.subject for each in values):
            if not is_subject(subject):
                raise InvalidEvent(f"{name} was not appended: {SUBJECT_RULE}")
            key = await self.keyring.key_for_writing(subject)
            if key is not None:
                keys[subject] = key  # also for a value that equals its mask: a plain False would betray each True
            elif any(each.subject == subject and each.value != each.mask for each in values):
                raise SubjectForgotten(
                    f"{name} was not appended: it has a personal value of {subject!r}, which was forgotten. "
                    "Use a new subject for a person who returns"
                )
        if not keys:
            return encoded
        return encoded._replace(data=envelope.encrypt_event(stream, encoded.type, tree, values, keys))

    def _check_masks(self, name: str, encoded: EncodedEvent, values: Sequence[PersonalValue]) -> None:
        """A validator that rejects the masks would make the stream unreadable at `forget`, when it is too late."""
        subjects = {each.subject for each in values}
        for forgotten in [subjects, *({each} for each in subjects)] if len(subjects) > 1 else [subjects]:
            data = _masked(parse_exactly(encoded.data), values, forgotten)
            try:
                self._codec.decode(StoredEvent("", 0, 0, 0, 0, encoded.type, "", data))
            except UnknownEvent:
                raise InvalidEvent(
                    f"{name} was not appended, because it could not be read once its subject is forgotten: its "
                    "validation rejects a mask. Choose masks that are valid"
                ) from None

    async def reveal(self, events: Sequence[StoredEvent], subjects: set[str] | None = None) -> Sequence[StoredEvent]:
        """The events with plain values, or masks for forgotten subjects. Adds the others to `subjects`.

        Raises StoreError for an event whose encrypted part was changed.
        """
        if any(each.type == FORGOTTEN_TYPE and self._is_news(each) for each in events):
            await self.keyring.refresh(force=True)
        revealed, used = list(events), set[str]()
        encrypted = {at: _entries(each) for at, each in enumerate(events) if is_encrypted(each.data)}
        if encrypted:
            rows = await self.keyring.rows({entry.subject for entries in encrypted.values() for entry in entries})
            for at, entries in encrypted.items():
                keys = {e.subject: self.keyring.key_in(rows.get(e.subject), e.subject, e.key) for e in entries}
                used.update(subject for subject, key in keys.items() if key is not None)
                try:
                    revealed[at] = events[at]._replace(data=envelope.decrypt_event(events[at], entries, keys))
                except envelope.DAMAGED:
                    raise _damaged(events[at]) from None
        if self._codec.personal_types:
            used |= await self._mask_unencrypted(revealed)
        if subjects is not None:
            subjects |= used
        return revealed

    def _is_news(self, stored: StoredEvent) -> bool:
        with contextlib.suppress(msgspec.MsgspecError, UnicodeError):  # decoding it will say what is wrong
            return not self.keyring.knows_forgotten(msgspec.json.decode(stored.data, type=prepared(Forgotten)).subject)
        return False

    async def _mask_unencrypted(self, events: list[StoredEvent]) -> set[str]:
        """Apply today's markers too, for fields that were not personal when they were written.

        Returns the subjects whose values remain.
        """
        codec, found = self._codec, {}
        for at, stored in enumerate(events):
            kind = codec.class_of(stored.type)
            if kind is not None and kind not in codec.personal_types:
                continue
            try:
                event = codec.decode(stored)
            except UnknownEvent:
                continue  # a receipt, or the reader's own decoding will raise it
            found[at] = event, self._personal_parts(stored, event)
        values = (value for _, parts in found.values() for part in parts for value in part.values)
        subjects = set(filter(is_subject, {value.subject for value in values if value.value != value.mask}))
        forgotten = await self.keyring.forgotten_among(subjects) if subjects else set()
        for at, (event, parts) in found.items() if forgotten else ():
            masked = {
                part.number: events[at]._replace(type=part.name, data=_masked(part.tree, part.values, forgotten))
                for part in parts
                if any(value.subject in forgotten for value in part.values)
            }
            if masked:
                events[at] = self._with_masks(events[at], event, masked)
        return subjects - forgotten

    def _personal_parts(self, stored: StoredEvent, decoded: Any) -> list[_PersonalPart]:
        parts = []
        for number, event in enumerate(decoded if type(decoded) is Split else [decoded]):
            if type(event) in self._codec.personal_types:
                try:
                    name, data, *_ = self._codec.encode_unchecked(event)
                    parts.append(_PersonalPart(number, name, *_located(event, data, stored.stream, stored=True)))
                except JsonMismatch as error:
                    raise StoreError(f"{place_of(stored)}: {error}") from None
        return parts

    def _with_masks(self, stored: StoredEvent, decoded: Any, masked: dict[int, StoredEvent]) -> StoredEvent:
        """The record, changed so that it decodes with the `masked` events in place of those with their numbers."""
        if type(decoded) is not Split and stored.type not in self._codec.upcast:
            return masked[0]
        events = decoded if type(decoded) is Split else [decoded]
        for number, record in masked.items():
            try:
                events[number] = self._codec.decode(record)
            except UnknownEvent:
                return record  # the reader's own decoding will raise it
        data = MaskedUpcast()
        data.result = events if type(decoded) is Split else events[0]
        return stored._replace(data=data)

    async def seal(self, subjects: Collection[str], data: bytes) -> bytes | None:
        """Encrypt derived data so that it needs the keys of all `subjects`. None if one of them is forgotten."""
        await self.keyring.rows(subjects)  # one query for all
        keys: dict[str, Key] = {}
        for subject in subjects:
            key = await self.keyring.key_for_writing(subject)
            if key is None:
                return None
            keys[subject] = key
        return envelope.seal(data, keys)

    async def unseal(self, sealed: bytes) -> tuple[bytes, frozenset[str]] | None:
        """The data and its subjects. None if one of them is forgotten.

        Raises StoreError for data that `seal` did not return.
        """
        damaged = StoreError("a snapshot or a process state cannot be decrypted: it is damaged, or was never encrypted")
        try:
            ids = envelope.key_ids_of(sealed)
        except envelope.DAMAGED:
            raise damaged from None
        rows, keys = await self.keyring.rows(ids), {}
        for subject, id in ids.items():
            key = self.keyring.key_in(rows.get(subject), subject, id)
            if key is None:
                return None
            keys[subject] = key
        try:
            return envelope.unseal(sealed, keys), frozenset(keys)
        except envelope.DAMAGED:
            raise damaged from None


def _located(event: Any, data: bytes, stream: str, *, stored: bool = False) -> tuple[Any, list[PersonalValue]]:
    tree = parse_exactly(data)
    if isinstance(tree, dict) and WRAPPED in tree:
        return tree, personal_values(event, tree[WRAPPED], stream, (WRAPPED,), stored=stored)
    return tree, personal_values(event, tree, stream, stored=stored)


def _masked(tree: Any, values: Sequence[PersonalValue], subjects: Collection[str]) -> bytes:
    envelope.replace(tree, ((each.path, each.mask) for each in values if each.subject in subjects))
    return msgspec.json.encode(tree)


def _entries(stored: StoredEvent) -> list[Entry]:
    try:
        return envelope.entries_of(stored.data)
    except envelope.DAMAGED:
        raise _damaged(stored) from None


def _damaged(stored: StoredEvent) -> StoreError:
    return StoreError(
        f"{place_of(stored)} cannot be decrypted: the record was changed, or copied from another stream. "
        "Restore the topic from a backup, or forget its subject"
    )
