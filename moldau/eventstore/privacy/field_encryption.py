"""Encrypts the personal fields of new events, and decrypts or masks them in stored events.

A *subject* is the person that a value belongs to. Once the subject is forgotten (their data is erased), readers get the
field's *mask*, a placeholder value. In new events of a forgotten subject, a personal field may hold only its mask or
`None`.

Each record lists its own encrypted fields and masks, so fields can be renamed. If a field is marked as personal later,
its existing records stay unencrypted, but readers still get the mask once the subject is forgotten.

Errors name fields but never values, and omit the messages of validators and upcasters.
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
    """An event with personal values. `number` is its index among the events decoded from the same record."""

    number: int
    name: str
    tree: Any
    values: list[PersonalValue]


class FieldEncryption:
    """Encrypts and decrypts personal fields in stored JSON. Methods may raise KeyMissing and KeysUnavailable."""

    def __init__(self, codec: EventCodec, keyring: Keyring) -> None:
        self._codec = codec
        self.keyring = keyring

    async def protect(self, stream: str, event: Any, encoded: EncodedEvent) -> EncodedEvent:
        """Return the encoded event with its personal fields encrypted.

        Raise SubjectForgotten if the event has a value of a person whose data was erased. Raise InvalidEvent if the
        event cannot be encrypted.
        """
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
        for subject in dict.fromkeys(value.subject for value in values):
            if not is_subject(subject):
                raise InvalidEvent(f"{name} was not appended: {SUBJECT_RULE}")
            key = await self.keyring.key_for_writing(subject)
            if key is not None:
                # Encrypt a value even if it equals its mask, the placeholder for erased data. Otherwise encryption
                # itself could reveal a value. With the mask False, for example, every encrypted boolean would be True.
                keys[subject] = key
            elif any(item.subject == subject and item.value != item.mask for item in values):
                raise SubjectForgotten(
                    f"{name} was not appended: it has a personal value, but its subject {subject!r} was forgotten. If "
                    "that person has returned, use a new subject"
                )
        if not keys:
            return encoded
        return encoded._replace(data=envelope.encrypt_event(stream, encoded.type, tree, values, keys))

    def _check_masks(self, name: str, encoded: EncodedEvent, values: Sequence[PersonalValue]) -> None:
        """Raise InvalidEvent if the event would not decode with placeholders (masks) for its personal values.

        Readers get the masks once a person's data is erased. Without this check, the erasure could make the stream
        unreadable.
        """
        subjects = {value.subject for value in values}
        for forgotten in [subjects, *({subject} for subject in subjects)] if len(subjects) > 1 else [subjects]:
            data = _masked(parse_exactly(encoded.data), values, forgotten)
            try:
                self._codec.decode(StoredEvent("", 0, 0, 0, 0, encoded.type, "", data))
            except UnknownEvent:
                raise InvalidEvent(
                    f"{name} was not appended: its validation rejects a mask, so it would be unreadable after its "
                    "subject is forgotten. Choose masks that are valid"
                ) from None

    async def reveal(self, events: Sequence[StoredEvent], subjects: set[str] | None = None) -> Sequence[StoredEvent]:
        """Return the events with their personal values decrypted. Erased values are replaced by their masks.

        The ids of the people whose values were revealed are added to `subjects`. Raise StoreError if encrypted data is
        damaged.
        """
        if any(event.type == FORGOTTEN_TYPE and self._is_news(event) for event in events):
            await self.keyring.refresh(force=True)
        revealed = list(events)
        used = set[str]()
        encrypted = {at: _entries(event) for at, event in enumerate(events) if is_encrypted(event.data)}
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

    async def has_masks(self, events: Sequence[StoredEvent]) -> bool:
        """Return whether one of the events has a personal field of a forgotten subject."""
        subjects: set[str] = set()
        for stored in await self.reveal(events):
            with contextlib.suppress(UnknownEvent):
                for part in self._personal_parts(stored, self._codec.decode(stored)):
                    subjects.update(value.subject for value in part.values if is_subject(value.subject))
        return bool(subjects and await self.keyring.forgotten_among(subjects))

    def _is_news(self, stored: StoredEvent) -> bool:
        """Return whether a `Forgotten` event reports an erased key that the key cache does not know about yet."""
        # Ignore a malformed event here, because the reader reports it when decoding it.
        with contextlib.suppress(msgspec.MsgspecError, UnicodeError):
            return not self.keyring.knows_forgotten(msgspec.json.decode(stored.data, type=prepared(Forgotten)).subject)
        return False

    async def _mask_unencrypted(self, events: list[StoredEvent]) -> set[str]:
        """Replace unencrypted personal values with placeholders (masks), if that person's data was erased.

        A value is unencrypted if it was written before its field was marked as personal.

        `events` is changed in place. Return the ids of the people whose values are still visible.
        """
        codec = self._codec
        decoded = {}
        for at, stored in enumerate(events):
            kind = codec.class_of(stored.type)
            if kind is not None and kind not in codec.personal_types:
                continue
            try:
                event = codec.decode(stored)
            except UnknownEvent:
                continue  # Skip it. It is either an internal record, or the reader will report the error.
            decoded[at] = event, self._personal_parts(stored, event)
        values = (value for _, parts in decoded.values() for part in parts for value in part.values)
        subjects = set(filter(is_subject, {value.subject for value in values if value.value != value.mask}))
        forgotten = await self.keyring.forgotten_among(subjects) if subjects else set()
        for at, (event, parts) in decoded.items() if forgotten else ():
            masked = {
                part.number: events[at]._replace(type=part.name, data=_masked(part.tree, part.values, forgotten))
                for part in parts
                if any(value.subject in forgotten for value in part.values)
            }
            if masked:
                events[at] = self._with_masks(events[at], event, masked)
        return subjects - forgotten

    def _personal_parts(self, stored: StoredEvent, decoded: Any) -> list[_PersonalPart]:
        """Locate the personal values in a decoded record, which may consist of several events."""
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
        """Return a copy of the record that decodes with masks applied.

        `masked` holds the replacement events, keyed by their index among the events that the record decodes to.
        """
        if type(decoded) is not Split and stored.type not in self._codec.upcast:
            return masked[0]
        events = decoded if type(decoded) is Split else [decoded]
        for number, record in masked.items():
            try:
                events[number] = self._codec.decode(record)
            except UnknownEvent:
                return record  # The reader reports the error when it decodes this record.
        data = MaskedUpcast()
        data.result = events if type(decoded) is Split else events[0]
        return stored._replace(data=data)

    async def seal(self, subjects: Collection[str], data: bytes) -> bytes | None:
        """Encrypt data so that reading it needs the keys of all the people in `subjects`.

        Return None if one of these keys was destroyed.
        """
        await self.keyring.rows(subjects)  # Load all the keys into the cache with one query.
        keys: dict[str, Key] = {}
        for subject in subjects:
            key = await self.keyring.key_for_writing(subject)
            if key is None:
                return None
            keys[subject] = key
        return envelope.seal(data, keys)

    async def unseal(self, sealed: bytes) -> tuple[bytes, frozenset[str]] | None:
        """Decrypt the result of `seal`. Return the data, and the ids of the people whose keys protect it.

        Return None if one of these keys was destroyed. Raise StoreError if the data is damaged.
        """
        damaged = StoreError("a snapshot or a process state cannot be decrypted: it is damaged, or was never encrypted")
        try:
            ids = envelope.key_ids_of(sealed)
        except envelope.DAMAGED:
            raise damaged from None
        rows = await self.keyring.rows(ids)
        keys = {}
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
    """Parse an event's JSON, and return it with the personal values that it contains."""
    tree = parse_exactly(data)
    if isinstance(tree, dict) and WRAPPED in tree:
        return tree, personal_values(event, tree[WRAPPED], stream, (WRAPPED,), stored=stored)
    return tree, personal_values(event, tree, stream, stored=stored)


def _masked(tree: Any, values: Sequence[PersonalValue], subjects: Collection[str]) -> bytes:
    """Replace the personal values of `subjects` with their masks in `tree`, and return the JSON."""
    envelope.replace(tree, ((value.path, value.mask) for value in values if value.subject in subjects))
    return msgspec.json.encode(tree)


def _entries(stored: StoredEvent) -> list[Entry]:
    """Return the encrypted entries of a stored event. Raise StoreError if they are damaged."""
    try:
        return envelope.entries_of(stored.data)
    except envelope.DAMAGED:
        raise _damaged(stored) from None


def _damaged(stored: StoredEvent) -> StoreError:
    return StoreError(
        f"{place_of(stored)} cannot be decrypted: the record was changed, or copied from another stream. "
        "Restore the topic from a backup, or forget its subject"
    )
