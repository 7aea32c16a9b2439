"""Warns when a field seems to have been renamed: a record lacks one of its class's fields, and has an unknown one.

Decoders silently use the default for the missing field, and ignore the unknown one. Checking every record would be
slow, so only samples are checked.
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
    """Return an endless iterator that says which records to check: the first few, and then one in every `period`."""
    return chain(repeat(True, _FIRST_SAMPLES), cycle([False] * (period - 1) + [True]))


class RenamedFields:
    """Warns once for each field that seems to have been renamed. The warning never quotes a value."""

    def __init__(self, logger: str, advice: str) -> None:
        """Set up warnings about renamed fields. They go to the logger named `logger`, and end with `advice`."""
        self._log = logging.getLogger(logger)
        self._advice = advice
        self._warned: set[tuple[type, str]] = set()

    def check(self, kind: Any, value: Any, place: str) -> None:
        """Look for renamed fields by comparing a record, decoded as plain dicts and lists, with its type `kind`.

        In a collection, only the first element is checked.
        """
        if not isinstance(value, list | dict):
            return
        kind = resolved(kind)
        origin = get_origin(kind)
        parts = [part for part in get_args(kind) if part is not NoneType]
        if origin in (Union, UnionType, Annotated):
            for part in parts[:1] if origin is Annotated else parts:
                # In a union of several classes, check only structs. Their tags show which class the value belongs to.
                if len(parts) == 1 or origin is Annotated or hasattr(part, "__struct_config__"):
                    self.check(part, value, place)
        elif parts and value and isinstance(value, list):
            self.check(parts[0], value[0], place)
        elif parts and value and isinstance(value, dict) and origin is dict:
            self.check(parts[-1], next(iter(value.values())), place)
        elif isinstance(value, dict) and isinstance(kind, type) and has_structure(kind):
            self._check_object(kind, value, place)

    def _check_object(self, kind: type, value: dict[Any, Any], place: str) -> None:
        """Warn if a dict both lacks fields of its class and has unknown keys. Check nested values too."""
        fields, tag_field, tag = _layout(kind)
        if value.get(tag_field, tag) != tag:
            return
        unknown = value.keys() - {tag_field}
        missing = []
        for keys, field_type in fields:
            unknown.difference_update(keys)
            if present := [value[key] for key in keys if key in value]:
                self.check(field_type, present[0], place)
            elif (kind, keys[0]) not in self._warned:
                missing.append(keys[0])
        if unknown and missing:
            self._warned.update((kind, key) for key in missing)
            lacked, extra = (", ".join(sorted(map(repr, keys))) for keys in (missing, unknown))
            problem = "%s lacks %s of the class %s, and has unknown fields: %.500s. If a field was renamed, %s"
            self._log.warning(problem, place, lacked, kind.__name__, extra, self._advice)


@lru_cache(maxsize=4096)
def _layout(kind: Any) -> tuple[list[tuple[list[str], Any]], str | None, Any]:
    """Return a class's fields as `(accepted keys, type)` pairs, followed by its tag field and its tag.

    Fields that are not stored under a plain name are left out.
    """
    fields = []
    config = class_options(kind)
    for name, options in field_options(kind).items():
        keys = [options.get("validation_alias", options.get("key", name)), options.get("key", name)]
        if isinstance(keys[0], str):
            fields.append((keys, options.get("type")))
    return fields, config.get("tag_field"), config.get("tag")
