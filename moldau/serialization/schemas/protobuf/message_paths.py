"""Maps between Protobuf message types and the indexes that identify them in a record.

Serializers disagree on whether a `map<>` field takes an index. This matters only if the record's type is a nested
message that is declared after a map field:

    message Order { map<string, string> labels = 1; message Paid {} message Refunded {} }

With `descriptor` counting, `Paid` is [0, 1]. Confluent's Python serializer counts this way, and Java's does when it
registers a generated class. With `text` counting, `Paid` is [0, 0]. Java counts this way with `use.latest.version`,
`use.schema.id` or `normalize.schemas`.

A schema that was registered as source text is stored with `TEXT_MARK`, and uses `text` counting. All other schemas use
`descriptor` counting, because Moldau has already written records for them that way. The environment variable
`MOLDAU_PROTOBUF_INDEXES` overrides this for schemas with `map<>`.

A record's indexes may therefore refer to two different message types. A reader then picks the type that declares all of
the record's fields. If both types fit, or neither fits, the reader uses the schema's way of counting and logs a
warning.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from enum import StrEnum
from typing import Any, Final

from google.protobuf import message_factory
from google.protobuf.message import DecodeError

from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.schemas.errors import SchemaError, excerpt

logger = logging.getLogger("moldau.registry")

TEXT_MARK: Final = "// Message indexes do not count map fields.\n"
COUNTING_VARIABLE: Final = "MOLDAU_PROTOBUF_INDEXES"


class Counting(StrEnum):
    """Whether map fields take an index when the nested messages of a Protobuf message are numbered."""

    DESCRIPTOR = "descriptor"  # map fields take an index
    TEXT = "text"


def chosen_counting() -> Counting | None:
    """Return the index numbering set by MOLDAU_PROTOBUF_INDEXES, or None. Raise SchemaError if it is invalid."""
    setting = os.environ.get(COUNTING_VARIABLE, "")
    try:
        return Counting(setting) if setting else None
    except ValueError:
        raise SchemaError(f"{COUNTING_VARIABLE} is {excerpt(setting)}: set it to descriptor or text") from None


def has_message_after_map(messages: Sequence[Any]) -> bool:
    """Return whether a nested message follows a map entry anywhere, which makes its index ambiguous."""
    is_entry = [message.options.map_entry for message in messages]
    return is_entry != sorted(is_entry) or any(has_message_after_map(message.nested_type) for message in messages)


class MessagePaths:
    """Maps between the messages of one Protobuf file and their indexes in records.

    `counting` says whether map fields take an index. `is_certain` means that all writers are known to count this way.
    """

    def __init__(self, file: Any, pool: Any, counting: Counting, *, is_certain: bool) -> None:
        self._file = file
        self._pool = pool
        self._counting = counting
        self._is_certain = is_certain
        self._warnings = LogLimiter(logger)

    def path_of(self, name: str) -> list[int] | None:
        """Return the message indexes for a full message name, or None if the file has no such message."""
        waiting: list[tuple[list[int], str, Any]] = [([], self._file.package, self._file.message_type)]
        while waiting:
            path, space, messages = waiting.pop()
            for index, message in enumerate(_counted(messages, self._counting)):
                full_name = f"{space}.{message.name}" if space else message.name
                if full_name == name and not message.options.map_entry:
                    return [*path, index]
                waiting.append(([*path, index], full_name, message.nested_type))
        return None

    def candidates(self, path: Sequence[int]) -> list[Any]:
        """Return the one or two message descriptors that the indexes may name, the likelier first.

        Raise SchemaError if there is none.
        """
        countings = sorted(Counting, key=lambda counting: counting is not self._counting)
        names = list(dict.fromkeys(filter(None, (self._name_at(path, counting) for counting in countings))))
        if not names:
            raise SchemaError(f"the schema has no message at the data's message indexes {excerpt(list(path))}")
        return [self._pool.FindMessageTypeByName(name) for name in (names[:1] if self._is_certain else names)]

    def choose(self, candidates: Sequence[Any], data: bytes) -> Any:
        """Return the candidate descriptor that fits the data.

        If both or neither fit, return the first, and warn once for each message type.
        """
        likelier = candidates[0]
        other = candidates[-1]
        if len(candidates) == 1:
            return likelier
        fits = _fits(likelier, data)
        if fits and likelier.full_name in self._warnings.logged:
            return likelier
        if fits != _fits(other, data):
            return likelier if fits else other
        self._warnings.warn(
            "Protobuf records are read as %s, but may be %s: serializers differ in whether a map field has a "
            "message index. Set %s=%s to keep this choice, or %s to read the other message",
            likelier.full_name,
            other.full_name,
            COUNTING_VARIABLE,
            self._counting,
            *(counting for counting in Counting if counting is not self._counting),
            key=likelier.full_name,
        )
        return likelier

    def _name_at(self, path: Sequence[int], counting: Counting) -> str:
        """Return the full name of the message at these indexes, or "" if there is none."""
        messages = self._file.message_type
        name = self._file.package
        for index in path:
            messages = _counted(messages, counting)
            if not 0 <= index < len(messages) or messages[index].options.map_entry:
                return ""
            name = f"{name}.{messages[index].name}" if name else messages[index].name
            messages = messages[index].nested_type
        return str(name)


def _counted(messages: Sequence[Any], counting: Counting) -> Sequence[Any]:
    """Return the nested messages that get an index. `counting` decides whether map entries are included."""
    return messages if counting is Counting.DESCRIPTOR else [inner for inner in messages if not inner.options.map_entry]


def _fits(descriptor: Any, data: bytes) -> bool:
    """Return whether the data parses as this message type without unknown or missing required fields."""
    try:
        message = message_factory.GetMessageClass(descriptor).FromString(data)
    except DecodeError:
        return False
    size = len(message.SerializePartialToString())
    message.DiscardUnknownFields()
    return bool(message.IsInitialized()) and len(message.SerializePartialToString()) == size
