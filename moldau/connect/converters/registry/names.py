"""Names of fields and types in Avro and Protobuf, which allow only ASCII letters, digits and underscores."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from urllib.parse import quote_plus

from moldau.connect.converters.base import UnsupportedSchema
from moldau.connect.settings import Setting

SCRUBS = Setting(
    "scrub.invalid.names",
    bool,
    False,
    doc="Whether a name such as `unit price` becomes `unit_price`, instead of failing the task.",
)

_VALID = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_INVALID_CHARACTER = re.compile(r"[^A-Za-z0-9_]")


@lru_cache(maxsize=10_000)
def scrubbed(name: str) -> str:
    """Return a name that Avro and Protobuf allow, as Confluent does: "http.status" becomes "http_status"."""
    if _VALID.fullmatch(name):
        return name
    encoded = quote_plus(name, safe="*", errors="replace").replace("~", "%7E")
    return _INVALID_CHARACTER.sub("_", encoded if encoded[:1].isalpha() else f"x{encoded}")


def type_name(name: str) -> str:
    """Return a type's dotted name with invalid characters replaced. This is safe, because no value depends on it."""
    return ".".join(map(scrubbed, name.split(".")))


def field_names(names: Iterable[str], scrubs: bool) -> dict[str, str]:
    """Map each field name to the valid name that is written for it.

    Raise UnsupportedSchema if two names clash, or if a name is invalid and `scrubs` is false.
    """
    originals: dict[str, str] = {}
    for name in names:
        written = scrubbed(name)
        if written != name and not scrubs:
            raise UnsupportedSchema(
                f"{name!r} is not a valid field name. For a captured column, set field.name.adjustment.mode=avro in "
                f"the capture connector. Otherwise, set scrub.invalid.names=true to rename the field to {written} "
                "(for a converter, with the prefix `value.converter.` or `key.converter.`)"
            )
        if written in originals:
            raise UnsupportedSchema(f"the fields {originals[written]!r} and {name!r} would both be named {written}")
        originals[written] = name
    return {name: written for written, name in originals.items()}
