"""Masking rules hide parts of records in the console. They apply before any search, filter, column, export or download.

    [[mask]]
    topics = ["customers", "payments.*"]  # with the wildcards * and ?
    value = ["email", "address.street", "cards.*.number", "**.iban"]
    key = true                            # or a list of fields
    headers = ["token"]
    text = "hidden"                       # the replacement; ••• by default

A field is a dotted path. `*` matches any name or item, and `**` any depth. List items need no path element. `true`
hides the whole key or value. Masking is not access control: any other client with READ on the topic sees everything.

- Fields that match no rule are shown. Names are case-sensitive, and JSON inside a string is not inspected.
- A flattened field such as `bank.iban` is masked like a nested one.
- A path may omit what wraps a row: JsonConverter's `payload`, a change event's `before` and `after`, and the names of
  Protobuf messages and Avro union branches. So `address.street` covers `after.address.Home.street`.
- A rule also hides a field's other names: its Avro aliases, and the names of its Protobuf number, in all versions of
  the schema that you may read.
- A record with masked fields cannot be resent.
- In a topic with masked fields, data that cannot be decoded is hidden completely. That includes MessagePack, because
  you cannot choose the format of a key or value with a rule.
- A rule for values also hides the headers in which change capture repeats the values of columns.
- Connectors that use such a topic show only the type of an error.
- Write rules for the names in the topic. A connector that infers a schema can rename `user.email` to `user_email`, or
  move it into `other_fields`.
- Copies in other topics, such as dead letter and changelog topics, need their own rules.
- `orders` covers that topic in every tenant, and `red.orders` only in the tenant red. Both apply to operators too. A
  shared topic also needs a rule for its reader's name, such as `blue.red-orders`, because the cluster does not tell the
  reader where the topic comes from.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import product
from pathlib import Path
from typing import Any

from moldau.core.base.documents import load_toml
from moldau.core.base.errors import ConfigError
from moldau.core.base.text import decode_text
from moldau.serialization.changes.headers import TEXTS_HEADER, VALUES_HEADER
from moldau.serialization.schemas.exact_json import OPAQUE_BYTES, UNKNOWN_FIELDS

HIDDEN = "•••"
UNDECODED = "Hidden: some fields of this topic are masked, and this cannot be decoded."
_OPAQUE_FIELDS = (("**", OPAQUE_BYTES), ("**", UNKNOWN_FIELDS))  # undecoded data may contain a masked field
_KEYS = frozenset({"topics", "value", "key", "headers", "text"})

FieldPath = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FieldMask:
    """What to hide in a key or value: all of it, or some fields."""

    whole: bool = False
    fields: tuple[FieldPath, ...] = ()
    text: str = HIDDEN

    def __bool__(self) -> bool:
        return self.whole or bool(self.fields)

    def paths(self, synonyms: Mapping[str, frozenset[str]]) -> tuple[FieldPath, ...]:
        """Return its fields under all their names."""
        return tuple(path for field in self.fields for path in product(*(synonyms.get(name, [name]) for name in field)))


@dataclass(frozen=True, slots=True)
class TopicMask:
    """What to hide in one topic's records."""

    key: Sequence[FieldMask] = ()
    value: Sequence[FieldMask] = ()
    headers: Mapping[str, str] = ()  # type: ignore[assignment]

    def __bool__(self) -> bool:
        return bool(self.key or self.value or self.headers)

    def header_text(self, name: str) -> str | None:
        """What replaces a header's value; None if it is shown."""
        if name.lower() in self.headers:
            return self.headers[name.lower()]
        return self.value[0].text if self.value and name in (VALUES_HEADER, TEXTS_HEADER) else None


@dataclass(frozen=True, slots=True)
class _Rule:
    topics: tuple[str, ...]
    key: FieldMask
    value: FieldMask
    headers: tuple[str, ...]
    text: str


class MaskingRules:
    """All rules of a file."""

    def __init__(self, rules: Sequence[_Rule] = (), other_name: Callable[[str], str] = str) -> None:
        self._rules = rules
        self._other_name = other_name

    def also_by(self, other_name: Callable[[str], str]) -> MaskingRules:
        """The same rules, which also match a second name of each topic. It is asked for only if there are rules."""
        return MaskingRules(self._rules, other_name)

    def touches(self, topics: Sequence[str]) -> bool:
        """Whether records of these topics have masked parts; `topics` is empty where they are not known."""
        return any(self.of(topic) for topic in topics) if topics else bool(self._rules)

    def of(self, topic: str) -> TopicMask:
        """The combined rules for a topic."""
        names = {topic, self._other_name(topic)} if self._rules else ()
        found = [rule for rule in self._rules if any(fnmatchcase(name, each) for name in names for each in rule.topics)]
        return TopicMask(
            [rule.key for rule in found if rule.key],
            [rule.value for rule in found if rule.value],
            {name.lower(): rule.text for rule in found for name in rule.headers},
        )


def read(path: str) -> MaskingRules:
    """Load a rules file. Raises ConfigError: ignoring an invalid rule would expose data."""
    try:
        content = load_toml(decode_text(Path(path).read_bytes(), path))
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror or error}") from None
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    rules = content.pop("mask", None)
    if content or not isinstance(rules, list) or not rules:
        raise ConfigError(f"{path}: expected only [[mask]] tables")
    return MaskingRules([_rule(f"{path}: mask {number}", each) for number, each in enumerate(rules, 1)])


def _rule(where: str, table: Any) -> _Rule:
    if not isinstance(table, dict) or table.keys() - _KEYS:
        raise ConfigError(f"{where}: the allowed keys are {', '.join(sorted(_KEYS))}")
    topics, headers, text = table.get("topics"), table.get("headers", []), table.get("text", HIDDEN)
    if not _names(topics) or not topics:
        raise ConfigError(f"{where}: topics must be a list of names, such as ['customers', 'payments.*']")
    if not _names(headers) or not isinstance(text, str):
        raise ConfigError(f"{where}: headers must be a list of names, and text a string")
    key, value = (_part(f"{where}: {name}", table.get(name, False), text) for name in ("key", "value"))
    if not key and not value and not headers:
        raise ConfigError(f"{where}: it hides nothing; give value, key or headers")
    return _Rule(tuple(topics), key, value, tuple(headers), text)


def _part(where: str, given: Any, text: str) -> FieldMask:
    if isinstance(given, bool):
        return FieldMask(whole=given, text=text)
    if not _names(given):
        raise ConfigError(f"{where} must be true, or a list of fields such as ['email', 'address.street']")
    return FieldMask(fields=tuple(tuple(each.split(".")) for each in given), text=text)


def _names(given: Any) -> bool:
    return isinstance(given, list) and all(isinstance(each, str) and each for each in given)


def apply_rules(rules: Sequence[FieldMask], synonyms: Mapping[str, frozenset[str]], value: Any) -> Any:
    """Return a decoded key or value without what the rules hide. `synonyms` has all names of each renamed field."""
    if value is None or not rules:
        return value
    for rule in rules:
        if rule.whole:
            return rule.text
    if not isinstance(value, dict | list):
        return UNDECODED
    try:
        for rule in rules:
            value = mask_fields(value, (*rule.paths(synonyms), *_OPAQUE_FIELDS), rule.text)
    except RecursionError:
        return UNDECODED
    return value


def mask_fields(value: Any, fields: Sequence[FieldPath], text: str) -> Any:
    """A copy of `value` in which each field is replaced by `text`."""
    for field in fields:
        value = _without(value, field, text)
    return value


def _without(value: Any, path: FieldPath, text: str) -> Any:
    if not path:
        return text
    name, rest = path[0], path[1:]
    if isinstance(value, list):
        inner = rest if name == "*" or name.isdigit() else path
        chosen = int(name) if name.isdigit() else None
        return [_without(each, inner, text) if chosen in (None, index) else each for index, each in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if path == ("**",):
        return text
    return {key: mask_fields(field, _paths_below(str(key), path), text) for key, field in value.items()}


def _paths_below(key: str, path: FieldPath) -> list[FieldPath]:
    """What remains of `path` inside a field. A flattened name such as `bank.iban` counts as nested fields."""
    remaining = set(_after(key, path))
    if "." in key:
        flattened = {path}
        for name in key.split("."):
            skipped = flattened if name.isdigit() else set()  # list items need no path element
            flattened = skipped | {rest for before in flattened for rest in _after(name, before)}
        remaining |= flattened
    return sorted(remaining)


def _after(name: str, path: FieldPath) -> list[FieldPath]:
    if not path or path == ("**",):
        return [()]
    if path[0] == "**":
        return [path, *_after(name, path[1:])]
    return [path[1:]] if path[0] in ("*", name) else []
