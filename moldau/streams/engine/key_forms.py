"""Warns if the two sides of a join encode their keys differently, so that they may never match.

Keys are compared as bytes. Each process samples the first keys of both sides, and warns at most once per join. A key's
*form* is its encoding, such as text, a JSON object or binary. Its *spelling* is a variation that `key_type` would
normalize, such as `007` for `7`.
"""

from __future__ import annotations

import logging
import re
from contextlib import suppress
from weakref import WeakKeyDictionary

import msgspec

from moldau.streams.dsl.topology import JoinNode, OperatorNode

logger = logging.getLogger("moldau.streams")

SAMPLE_KEYS = 16  # the number of keys to sample from each batch

_TEXT = "text"
_OBJECT = "a JSON object"
_ARRAY = "a JSON array"
_QUOTED = "a JSON string"
_BINARY = "binary"
_JSON_FORMS = {b"{}": _OBJECT, b"[]": _ARRAY, b'""': _QUOTED}
_NOT_TEXT = re.compile("[\0-\x08\x0e-\x1f\ufffd]")
_JAVA_NUMBERS = {8: "long", 4: "int", 2: "short"}
_REGISTRY_HEADER = 5  # a zero byte and the schema's id
_SHOWN_BYTES = 60
# The number of batches to sample. It is high, because a difference such as leading zeros may show in only a few keys.
_SAMPLES = 200
# Matches keys, or quoted parts of keys, that `key_type` would normalize.
_SPELLING = re.compile(
    rb'(?:^|")(?:(?P<str>[^",][^"]* )|(?P<int>0\d+)|(?P<Decimal>-?\d+\.\d*0)'
    rb'|(?P<datetime>\d{4}-\d\d-\d\d(?!T[\d:]{8}(?:\.(?!0{6})\d{6})?Z)[T ]\d\d:[^"]+))(?:$|"[],])'
)


class KeyForms:
    """Compares how the two sides of a join encode their first keys, and warns at most once."""

    def __init__(self, join: str) -> None:
        self.is_decided = False
        self._join = join
        self._samples: tuple[dict[str, bytes], dict[str, bytes]] = ({}, {})
        self._spellings: tuple[dict[str | None, bytes], ...] = ({}, {})
        self._samples_left = _SAMPLES
        self._has_words = False

    def add(self, side: int, *keys: bytes | None) -> None:
        """Sample keys of the left side (0) or the table (1), and warn if the sides encode them differently."""
        self._samples[side].update((_form(key), key) for key in keys if key)
        self._spellings[side].update((_spelling(key), key) for key in keys if key)
        self._has_words = self._has_words or any(key[:1].isalpha() for key in keys if key)
        left, right = self._samples
        if self.is_decided or not (left and right):
            return
        # Count only the left side's batches, because the table is sampled at every commit, even without input.
        self._samples_left -= side == 0 and bool(keys)
        self.is_decided = self._samples_left <= 0
        if not left.keys().isdisjoint(right):
            self._compare_spellings()
        else:
            self.is_decided = True
            left_form, left_key = left.popitem()
            right_form, right_key = right.popitem()
            logger.warning(
                "%s: the keys can never match, because the left side's key %r is %s and the table's key %r is %s: %s",
                self._join,
                left_key[:_SHOWN_BYTES],
                left_form,
                right_key[:_SHOWN_BYTES],
                right_form,
                _advice(left_key if right_form.startswith((_TEXT, _ARRAY)) and left_form != _TEXT else right_key),
            )

    def _compare_spellings(self) -> None:
        """Warn if only one side has keys that are not normalized, such as numbers with leading zeros."""
        for own, other in (self._spellings, self._spellings[::-1]):
            for kind, key in own.items():
                # Do not warn if the keys have the same length: `007` and `123` may both be padded to three digits.
                if kind and kind not in other and len(other.get(None, key)) != len(key) and self._may_be(kind):
                    self.is_decided = True
                    side = "the left side" if own is self._spellings[0] else "the table"
                    logger.warning(
                        "%s: equal keys may not match, because %s spells them like %r and the other side like %r. If "
                        "you join on a field, convert its value in on=. If you join on the record key, read %s with "
                        "key_type=%s (use a tuple of types for a key with several parts)",
                        self._join,
                        side,
                        key[:_SHOWN_BYTES],
                        other[None][:_SHOWN_BYTES],
                        side,
                        kind,
                    )
                    return

    def _may_be(self, kind: str) -> bool:
        """Return whether the sampled keys may all have a type. Among words, `007` is only text."""
        return kind not in ("int", "Decimal") or not self._has_words


def _spelling(key: bytes) -> str | None:
    """Suggest a `key_type` option to normalize this key, or return None.

    For example, the type `int` turns "007" into "7".
    """
    return match.lastgroup if (match := _SPELLING.search(key)) and _form(key) != _BINARY else None


_by_join: WeakKeyDictionary[JoinNode | OperatorNode, KeyForms] = WeakKeyDictionary()


def key_forms(join: JoinNode | OperatorNode) -> KeyForms:
    """Return the object that compares the key encodings of a join's two sides. All tasks of the process share it.

    A single task might never see both encodings, because differently encoded keys go to different partitions.
    """
    return _by_join.setdefault(join, KeyForms(join.name))


def _form(key: bytes) -> str:
    """Return a short description of a key's encoding, such as "a JSON object"."""
    if _NOT_TEXT.search(key.decode(errors="replace")):
        return _BINARY
    form = _JSON_FORMS.get(key[:1] + key[-1:], _TEXT)
    if form == _ARRAY:
        with suppress(msgspec.DecodeError, RecursionError):
            return f"{form} of {', '.join(type(part).__name__ for part in msgspec.json.decode(key))}"
    return form


def _advice(key: bytes) -> str:
    """Return advice for a join whose keys do not match. The sample key decides which option is suggested."""
    form = _form(key)
    if form == _OBJECT:
        return 'read that topic with changes="debezium" if it has change events, or else with key_format="json"'
    if form == _QUOTED:
        return 'read that topic with key_format="json"'
    if form.startswith(_ARRAY):
        return "give on= one field for each part of the table's key, with the same order and types (str for a Decimal)"
    formats = []
    if len(key) in _JAVA_NUMBERS:
        formats.append(f'key_format="{_JAVA_NUMBERS[len(key)]}" for Java\'s numbers')
    if len(key) > _REGISTRY_HEADER and key[0] == 0 and any(key[1:_REGISTRY_HEADER]):
        formats.append('key_format="avro", "protobuf" or "json-schema" (changes="debezium" for change events)')
    return f"read that topic with {', or with '.join(formats) or 'key_format=, or set its keys with with_key'}"
