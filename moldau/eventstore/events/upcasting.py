"""Runs upcasters, the user's functions that convert retired event types to current ones.

An upcaster gets the old event's fields. It returns an event, a dict with an event's stored form, or a list of either. A
dict may name another retired type, so upcasters can be chained. An empty list drops the event.

Each upcaster is called twice per event, to detect results that would differ from one read to the next.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from moldau.core.base.decoding import described
from moldau.eventstore.events.default_factories import has_factories, varying_default
from moldau.eventstore.events.event_types import WRAPPED
from moldau.eventstore.events.read_back import difference
from moldau.eventstore.events.split import Split
from moldau.eventstore.events.typed_json import ENCODER, decode_hook, describe
from moldau.worker.class_fields import fields_of, is_pydantic, resolved_fields
from moldau.worker.user_code import require_sync, sync_result

Upcast = Callable[[dict[str, Any]], Any]

_NO_JSON = (msgspec.MsgspecError, TypeError, ValueError, RecursionError)
_parse_fields = msgspec.json.Decoder(dict[str, Any]).decode


class UpcastFailed(Exception):
    """An upcaster failed. `EventCodec` turns this into an UnknownEvent with the event's location."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"the upcaster of {name!r} {problem}")


class Upcasters:
    """Applies a store's upcasters and validates their results.

    `names` maps each current class to its stored name. `decode(name, data)` decodes an event of a current class.
    """

    def __init__(
        self,
        functions: Mapping[str, Upcast],
        names: Mapping[Any, str],
        tag_field: str,
        decode: Callable[[str, bytes], Any],
    ) -> None:
        """Validate and store the upcasters, which convert events of old types to newer types."""
        for kind, name in names.items():
            if name in functions:
                raise ValueError(
                    f"upcast: {name!r} is the tag of the current type {kind.__name__}. Give that type a new tag, so "
                    "that old events can be distinguished from new ones"
                )
        for name, function in functions.items():
            require_sync(function, f"the upcaster of {name!r}")
        self._functions = functions
        self._names = names
        self._tag_field = tag_field
        self._decode = decode
        self._targets = {*names.values(), *functions}
        self._models_with_factories = {kind for kind in names if is_pydantic(kind) and has_factories(kind)}

    def convert(self, name: str, data: bytes, *, discreet: bool, earlier: tuple[str, ...] = ()) -> Any:
        """Convert the JSON of a retired event type to a current event, or to a `Split` (a list of events).

        Raise UpcastFailed for an invalid result. The upcaster's own exceptions may quote personal values. With
        `discreet`, those exceptions are replaced by UpcastFailed too.
        """
        result = self._call(name, data, discreet)
        chain = (*earlier, name)
        if isinstance(result, list):
            converted = Split()
            for item in result:
                event = self._event(item, chain, discreet)
                converted += event if type(event) is Split else [event]
        else:
            converted = self._event(result, chain, discreet)
        # Call the upcaster again and compare the results, to detect generated values such as ids and timestamps.
        again = self._call(name, data, discreet)
        if not _same_json(result, again):
            raise _varying(name, difference(result, again) or "$")
        return converted

    def _call(self, name: str, data: bytes, discreet: bool) -> Any:
        """Parse a retired event's JSON, and call its upcaster with the fields."""
        try:
            fields = _parse_fields(data)
        except _NO_JSON as error:
            raise UpcastFailed(name, f"needs a JSON object: {describe(error, discreet=discreet)}") from None
        fields.pop(self._tag_field, None)
        try:
            return self._functions[name](fields.get(WRAPPED, fields))
        except Exception as error:
            if not discreet:
                raise
            failure = f"{type(error).__name__} (its text is omitted, because it may quote personal values)"
        raise UpcastFailed(name, f"raised {failure}")

    def _event(self, result: Any, chain: tuple[str, ...], discreet: bool) -> Any:
        """Turn one result of an upcaster into a current event. `chain` names the upcasters that have run."""
        if type(result) in self._names:
            if type(result) in self._models_with_factories and (field := varying_default(result, None)):
                raise _varying(chain[-1], field)
            return result if is_pydantic(type(result)) else _with_declared_types(result)
        if isinstance(result, dict):
            return self._from_dict(result, chain, discreet)
        sync_result(result, f"the upcaster of {chain[-1]!r}")
        raise UpcastFailed(
            chain[-1],
            f"returned {'None' if result is None else type(result).__name__}. Return an event whose class is in "
            "`events`, a dict, or a list of them; [] drops the event",
        )

    def _from_dict(self, fields: dict[str, Any], chain: tuple[str, ...], discreet: bool) -> Any:
        """Decode a dict that an upcaster returned. If the dict's type is also retired, call the next upcaster."""
        name = chain[-1]
        target = fields.get(self._tag_field)
        if not isinstance(target, str) or target not in self._targets:
            detail = "" if discreet or target is None else f" (it is {target!r})"
            raise UpcastFailed(
                name,
                f"returned a dict whose {self._tag_field!r} does not name a type in `events` or `upcast`{detail}. "
                f"Return a dict like {{**fields, {self._tag_field!r}: {self._closest_type(fields)!r}}}",
            )
        if target in chain:
            raise UpcastFailed(name, f"closes a cycle: {' -> '.join([*chain, target])}. Return a newer type")
        try:
            data = ENCODER.encode(fields)
            if target not in self._functions:
                return self._decode(target, data)
        except _NO_JSON as error:
            why = describe(error, discreet=discreet)
            raise UpcastFailed(name, f"returned a dict that does not match the type {target!r}: {why}") from None
        return self.convert(target, data, discreet=discreet, earlier=chain)

    def _closest_type(self, fields: dict[str, Any]) -> str:
        """Return the name of the event type whose fields best match `fields`, as a hint for an error message."""

        def distance(kind: Any) -> int:
            return len({field.key for field in fields_of(kind) or ()}.symmetric_difference(fields))

        return self._names[min(self._names, key=distance)]


def _with_declared_types(event: Any) -> Any:
    """Return the event with raw JSON values in its fields converted to their declared types.

    The constructors of structs and dataclasses convert nothing. A value that does not fit is left unchanged.
    """
    for name, _, annotation in resolved_fields(event.__class__) or ():
        value = getattr(event, name, None)
        if type(value) is not annotation and value is not None and _is_json(value):
            with suppress(*_NO_JSON):
                typed = msgspec.json.decode(ENCODER.encode(value), type=described(annotation), dec_hook=decode_hook)
                if has_factories(annotation) and varying_default(typed, value):
                    continue
                event = copy.copy(event)
                is_struct = isinstance(event, msgspec.Struct)
                (msgspec.structs.force_setattr if is_struct else object.__setattr__)(event, name, typed)
    return event


def _is_json(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_json(item) for key, item in value.items())
    if type(value) is list:
        return all(map(_is_json, value))
    return value is None or type(value) in (str, int, bool) or (type(value) is float and math.isfinite(value))


def _same_json(first: Any, second: Any) -> bool:
    """Return whether two values encode to the same JSON.

    `==` is not enough: a class may not define it, and it skips fields with `compare=False`.
    """
    try:
        return ENCODER.encode(first) == ENCODER.encode(second)
    except _NO_JSON:
        return difference(first, second) is None


def _varying(name: str, field: str) -> UpcastFailed:
    """Return the error for an upcaster whose result differs between calls."""
    return UpcastFailed(
        name,
        f"gives `{field}` a different value at each read. Derive the value from the old fields or use a constant, "
        "even if the field has a default factory",
    )
