"""Converts a state to the JSON in its row, and tells whether that JSON gives the same state back.

The JSON is written for queries, so a state need not survive it. A state that does is called *exact*. The next events
can be applied to the JSON of an exact state. Any other state is computed from its stream again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from moldau.eventstore.events.typed_json import ENCODER, JsonMismatch, TypedJson
from moldau.eventstore.states.state_codec import difference
from moldau.eventstore.states.state_types import fingerprint
from moldau.worker.class_fields import fields_of, is_pydantic, resolved_fields

TYPE_MEMBER = "type"  # the JSON member that names the class, if a state can have several


class EncodedState(NamedTuple):
    """The JSON of a state, and whether it decodes to an exact copy."""

    text: str
    is_exact: bool


class RowJson:
    """Encodes each state by its actual class, and decodes it by the declared classes."""

    def __init__(self, declared: Sequence[Any]) -> None:
        """Prepare for the members of the state's type. Raise TypeError or NameError if one has no JSON form."""
        self._only = declared[0] if len(declared) == 1 else None
        self._encoders: dict[type, TypedJson[Any]] = {}
        self._decoders: list[tuple[bytes, TypedJson[Any]]] = []
        for kind in declared:
            if isinstance(kind, type) and fields_of(kind) is None:
                fingerprint(kind)  # rejects a class that needs a codec
            with suppress(TypeError):  # msgspec can write a field with a union of dataclasses, but cannot read it.
                self._decoders.append((self._opening(kind), TypedJson(kind)))

    def encode(self, state: Any) -> EncodedState:
        """Return a state's JSON. Raise JsonMismatch if it has no JSON form."""
        kind = type(state)
        if kind not in self._encoders:
            self._encoders[kind] = TypedJson(kind if is_pydantic(kind) else Any)
        data = self._encoders[kind].encode_unchecked(state)
        if (opening := self._opening(kind)) and data.startswith(b"{"):
            data = opening + (b"}" if data == b"{}" else b"," + data[1:])
        text = data.decode()
        try:
            return EncodedState(text, not difference(state, self.decode(text), widens_ints=True))
        except Exception:  # noqa: BLE001 - the user's validators and comparisons may raise anything
            return EncodedState(text, is_exact=False)

    def decode(self, text: str) -> Any:
        """Return the state of the first declared class that accepts the JSON. Raise JsonMismatch if none does."""
        data = text.encode()
        if data == b"null":
            return None
        for opening, decoder in self._decoders:
            if data.startswith(opening):
                members = b"{" + data.removeprefix(opening).removeprefix(b",") if opening else data
                with suppress(JsonMismatch):
                    return decoder.decode(members)
        raise JsonMismatch("the JSON fits none of the state's classes")

    def _opening(self, kind: Any) -> bytes:
        """Return the start of a JSON object that names its class, or nothing if the class needs no name."""
        if kind is self._only or not isinstance(kind, type) or _struct_tag(kind) is not None:
            return b""
        fields = resolved_fields(kind)
        if fields is None or any(field.key == TYPE_MEMBER or type(field.key) is not str for field in fields):
            return b""
        return ENCODER.encode({TYPE_MEMBER: kind.__name__}).removesuffix(b"}")


def type_name(state: Any) -> str | None:
    """Return the tag or else the name of a state's class, or None for the state None."""
    if state is None:
        return None
    tag = _struct_tag(type(state))
    return type(state).__name__ if tag is None else str(tag)


def _struct_tag(kind: type) -> str | int | None:
    return getattr(getattr(kind, "__struct_config__", None), "tag", None)
