"""Defines the formats of encrypted events, snapshots and process states.

Encrypted data describes itself, so decrypting it needs no event classes.

The first JSON member of an encrypted event has one entry per subject (the person whose data it is). A placeholder
replaces each personal value:

    {"moldau.personal": [{"subject": "acc-1", "key": KEY_ID, "masks": [[["owner"], "(forgotten)"]], "values": BASE64}],
     "type": "account-opened", "owner": "(encrypted)"}

`values` is a 12-byte nonce followed by an AES-256-GCM ciphertext. The plaintext is a JSON array of the values, padded
with spaces to a multiple of 16 bytes. The stream, the type, the subject, the key id, the paths and the masks are the
authenticated associated data.

Snapshots and process states are "sealed": a line `{"SUBJECT": KEY_ID, ...}` is followed by a nonce and the ciphertext.
The key is derived from the keys of all those subjects. Without subjects, the data follows the line unencrypted.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from moldau.eventstore.events.personal import ENVELOPE
from moldau.eventstore.events.personal_fields import Path, PersonalValue
from moldau.eventstore.events.typed_json import parse_exactly
from moldau.eventstore.logs.log import StoredEvent

PLACEHOLDER = "(encrypted)"
DAMAGED = (InvalidTag, msgspec.MsgspecError, ValueError, LookupError, TypeError, RecursionError)

_NONCE_BYTES = 12
_PADDING = 16

_encode = msgspec.json.encode


class Key(NamedTuple):
    id: str
    secret: bytes

    def __repr__(self) -> str:
        return f"Key({self.id!r})"


class Entry(msgspec.Struct):
    """One person's encrypted values in an event.

    `masks` has each value's path, and the substitute to show after the person's key is destroyed.
    """

    subject: str
    key: str
    masks: list[tuple[Path, msgspec.Raw]]
    values: bytes = b""

    def context(self, stream: str, type: str) -> bytes:
        """Return the associated data that AES-GCM authenticates together with the values."""
        return _encode([ENVELOPE, stream, type, self.subject, self.key, self.masks])


class _Envelope(msgspec.Struct):
    entries: list[Entry] = msgspec.field(name=ENVELOPE)


_ENVELOPE_DECODER = msgspec.json.Decoder(_Envelope)


def encrypt_event(stream: str, type: str, tree: Any, values: Sequence[PersonalValue], keys: Mapping[str, Key]) -> bytes:
    """Return an event's JSON with its personal values encrypted. `tree`, the parsed object, is changed in place."""
    entries = []
    for subject, key in keys.items():
        personal = [value for value in values if value.subject == subject]
        entry = Entry(subject, key.id, [(item.path, msgspec.Raw(_encode(item.mask))) for item in personal])
        plain = _encode([item.value for item in personal])
        entry.values = _encrypt(key.secret, plain + b" " * (-len(plain) % _PADDING), entry.context(stream, type))
        entries.append(entry)
    replace(tree, ((value.path, PLACEHOLDER) for value in values if value.subject in keys))
    return _encode({ENVELOPE: entries, **tree})


def entries_of(data: bytes) -> list[Entry]:
    """Return the per-subject entries of an encrypted event. Invalid data raises an error listed in `DAMAGED`."""
    return _ENVELOPE_DECODER.decode(data).entries


def decrypt_event(stored: StoredEvent, entries: Sequence[Entry], keys: Mapping[str, Key | None]) -> bytes:
    """Return an event's decrypted JSON. The values of a person whose key is None are replaced by their masks.

    Invalid data raises an error listed in `DAMAGED`.
    """
    tree = parse_exactly(stored.data)
    del tree[ENVELOPE]
    for entry in entries:
        key = keys[entry.subject]
        if key is None:
            replace(tree, entry.masks)
        else:
            values = parse_exactly(_decrypt(key.secret, entry.values, entry.context(stored.stream, stored.type)))
            replace(tree, zip((path for path, _ in entry.masks), values, strict=True))
    return _encode(tree)


def replace(tree: Any, values: Iterable[tuple[Path, Any]]) -> None:
    """Set each value at its path in the parsed JSON `tree`."""
    for path, value in values:
        holder = tree
        for step in path[:-1]:
            holder = holder[step]
        holder[path[-1]] = value


def seal(data: bytes, keys: Mapping[str, Key]) -> bytes:
    """Encrypt data so that reading it needs all of `keys`. A header line lists their ids."""
    head = _encode({subject: keys[subject].id for subject in sorted(keys)})
    return head + b"\n" + (_encrypt(_derived(keys), data, head) if keys else data)


def key_ids_of(sealed: bytes) -> dict[str, str]:
    """Return the key ids in the header of sealed data, by subject. Invalid data raises an error in `DAMAGED`."""
    return msgspec.json.decode(sealed[: sealed.index(b"\n")], type=dict[str, str])


def unseal(sealed: bytes, keys: Mapping[str, Key]) -> bytes:
    """Decrypt the result of `seal`. Invalid data raises an error listed in `DAMAGED`."""
    head, _, body = sealed.partition(b"\n")
    return _decrypt(_derived(keys), body, head) if keys else body


def _derived(keys: Mapping[str, Key]) -> bytes:
    """Derive one encryption key from the keys of several subjects."""
    return hmac.digest(b"moldau.sealed", b"".join(keys[subject].secret for subject in sorted(keys)), "sha256")


def _encrypt(secret: bytes, plain: bytes, context: bytes) -> bytes:
    nonce = os.urandom(_NONCE_BYTES)
    return nonce + AESGCM(secret).encrypt(nonce, plain, context)


def _decrypt(secret: bytes, data: bytes, context: bytes) -> bytes:
    return AESGCM(secret).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], context)
