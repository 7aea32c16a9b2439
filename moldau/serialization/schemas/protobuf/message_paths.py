"""A record names its Protobuf message by indexes, and serializers disagree on whether a `map<>` field has an index.

This matters only if the record's own type is a nested message that is declared after a map field:

    message Order { map<string, string> labels = 1; message Paid {} message Refunded {} }

| Counting | `Paid` | `Refunded` | Confluent's serializers that count this way |
|---|---|---|---|
| `descriptor` | [0, 1] | [0, 2] | Python; Java if it registers a generated class |
| `text` | [0, 0] | [0, 1] | Java with `use.latest.version`, `use.schema.id` or `normalize.schemas` |

Moldau chooses the counting by the stored text of the schema:

- A schema that was registered as source text starts with `// Message indexes do not count map fields.` It uses `text`.
- A schema that was registered as a descriptor, or by Java from a class, has entry messages with
  `option map_entry = true`. It uses `descriptor`.
- A schema with `map<>` but without the comment was stored by another registry or an older Moldau. It uses `descriptor`,
  because Moldau has written records with such schemas that way.

With `map<>`, indexes such as [0, 1] can name two messages. A reader takes the message that has all fields of the
record. If both have them, the reader follows the list above, and logs a warning with both names.

To decide yourself, set the environment variable `MOLDAU_PROTOBUF_INDEXES` to `text` or `descriptor`. It applies to all
schemas with `map<>` that the process reads or writes.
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
    DESCRIPTOR = "descriptor"  # a map has an index
    TEXT = "text"


def chosen_counting() -> Counting | None:
    """What the environment selects. Raises SchemaError for an unknown value."""
    given = os.environ.get(COUNTING_VARIABLE, "")
    try:
        return Counting(given) if given else None
    except ValueError:
        raise SchemaError(f"{COUNTING_VARIABLE} is {excerpt(given)}: set it to descriptor or text") from None


def has_message_after_map(messages: Sequence[Any]) -> bool:
    """Whether the two ways of counting differ for any of these message descriptors, or for one inside them."""
    is_entry = [message.options.map_entry for message in messages]
    return is_entry != sorted(is_entry) or any(has_message_after_map(message.nested_type) for message in messages)


class MessagePaths:
    """The paths of one file. With `is_certain`, all its writers are known to use `counting`."""

    def __init__(self, file: Any, pool: Any, counting: Counting, *, is_certain: bool) -> None:
        self._file = file
        self._pool = pool
        self._counting = counting
        self._is_certain = is_certain
        self._warnings = LogLimiter(logger)

    def path_of(self, name: str) -> list[int] | None:
        """The path to write for the message with this full name."""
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
        """The one or two descriptors that a path may name, the likelier first. Raises SchemaError if there is none."""
        countings = sorted(Counting, key=lambda counting: counting is not self._counting)
        names = list(dict.fromkeys(filter(None, (self._name_at(path, counting) for counting in countings))))
        if not names:
            raise SchemaError(f"the data names message {excerpt(list(path))}, which the schema does not have")
        return [self._pool.FindMessageTypeByName(name) for name in (names[:1] if self._is_certain else names)]

    def choose(self, candidates: Sequence[Any], data: bytes) -> Any:
        """The descriptor of a serialized message. It warns, once for each message, if the data does not tell."""
        likelier, other = candidates[0], candidates[-1]
        if len(candidates) == 1:
            return likelier
        fits = _fits(likelier, data)
        if fits and likelier.full_name in self._warnings.logged:
            return likelier
        if fits != _fits(other, data):
            return likelier if fits else other
        self._warnings.warn(
            "Protobuf records are read as %s, but may be %s: serializers differ in whether a map field has a "
            "message index. Set %s=%s to confirm it, or %s to read the other message",
            *(likelier.full_name, other.full_name, COUNTING_VARIABLE, self._counting),
            *(counting for counting in Counting if counting is not self._counting),
            key=likelier.full_name,
        )
        return likelier

    def _name_at(self, path: Sequence[int], counting: Counting) -> str:
        messages, name = self._file.message_type, self._file.package
        for index in path:
            messages = _counted(messages, counting)
            if not 0 <= index < len(messages) or messages[index].options.map_entry:
                return ""
            name = f"{name}.{messages[index].name}" if name else messages[index].name
            messages = messages[index].nested_type
        return str(name)


def _counted(messages: Sequence[Any], counting: Counting) -> Sequence[Any]:
    return messages if counting is Counting.DESCRIPTOR else [inner for inner in messages if not inner.options.map_entry]


def _fits(descriptor: Any, data: bytes) -> bool:
    """Whether the message has every field of the data, with its wire type."""
    try:
        message = message_factory.GetMessageClass(descriptor).FromString(data)
    except DecodeError:
        return False
    size = len(message.SerializePartialToString())
    message.DiscardUnknownFields()
    return bool(message.IsInitialized()) and len(message.SerializePartialToString()) == size
