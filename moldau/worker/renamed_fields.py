"""Warns of a record that lacks a field of its class and has an unknown one, as after a field was renamed.

Decoders would give the first field its default and ignore the second. They cannot report that without becoming slower,
so only samples of the records are checked.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import lru_cache
from itertools import chain, cycle, repeat
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from moldau.worker.class_fields import resolved
from moldau.worker.fingerprints.type_structure import class_options, field_options, has_structure

_FIRST_SAMPLES = 100


def sampling(period: int) -> Iterator[bool]:
    """Return an endless iterator that is true for the first records, and then once in each period."""
    return chain(repeat(True, _FIRST_SAMPLES), cycle([False] * (period - 1) + [True]))


class RenamedFields:
    """Logs one warning for each missing field of a class. It names fields, and never quotes a value."""

    def __init__(self, logger: str, advice: str) -> None:
        self._log, self._advice = logging.getLogger(logger), advice
        self._warned: set[tuple[type, str]] = set()

    def check(self, kind: Any, value: Any, place: str) -> None:
        """Compare a record, decoded to builtin values, with its type. Of a collection, the first element counts."""
        kind = resolved(kind)
        origin, parts = get_origin(kind), [part for part in get_args(kind) if part is not NoneType]
        if origin in (Union, UnionType, Annotated):
            for part in parts[:1] if origin is Annotated else parts:
                # Only a tag tells which of several classes a value has.
                if len(parts) == 1 or origin is Annotated or hasattr(part, "__struct_config__"):
                    self.check(part, value, place)
        elif parts and value and isinstance(value, list):
            self.check(parts[0], value[0], place)
        elif parts and value and isinstance(value, dict) and origin is dict:
            self.check(parts[-1], next(iter(value.values())), place)
        elif isinstance(value, dict) and isinstance(kind, type) and has_structure(kind):
            self._check_object(kind, value, place)

    def _check_object(self, kind: type, value: dict[Any, Any], place: str) -> None:
        fields, tag_field, tag = _layout(kind)
        if value.get(tag_field, tag) != tag:
            return
        unknown, missing = value.keys() - {tag_field}, []
        for keys, field_type in fields:
            unknown.difference_update(keys)
            if given := [value[key] for key in keys if key in value]:
                self.check(field_type, given[0], place)
            elif (kind, keys[0]) not in self._warned:
                missing.append(keys[0])
        if unknown and missing:
            self._warned.update((kind, key) for key in missing)
            lacked, extra = (", ".join(sorted(map(repr, keys))) for keys in (missing, unknown))
            problem = "%s lacks %s of the class %s, and has the unknown %.500s. If a field was renamed, %s"
            self._log.warning(problem, place, lacked, kind.__name__, extra, self._advice)


@lru_cache(maxsize=4096)
def _layout(kind: Any) -> tuple[list[tuple[list[str], Any]], str | None, Any]:
    """Return the accepted keys and the type of each field that is found by a plain name, the tag field and the tag."""
    fields, config = [], class_options(kind)
    for name, options in field_options(kind).items():
        keys = [options.get("validation_alias", options.get("key", name)), options.get("key", name)]
        if isinstance(keys[0], str):
            fields.append((keys, options.get("type")))
    return fields, config.get("tag_field"), config.get("tag")
