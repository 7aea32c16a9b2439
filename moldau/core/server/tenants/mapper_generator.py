"""Generates functions that add or remove a tenant's prefix in a message.

The code is generated, like the codecs, because looping over the fields would take a fifth of the time of a small
request.

A struct is copied before it is changed, because responses may be cached or share lists with the broker's state. The
top-level message is always copied, together with each of its lists that can contain names. Later code may therefore
modify the message and those lists.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from moldau.core.protocol.schema import FieldSpec, schema_of
from moldau.core.server.tenants.fields import TEXTUAL, FieldKind, unchanged
from moldau.core.server.tenants.scope import TenantScope

# Translates the names in a message or struct. Returns None if the tenant must not see that struct.
MessageMapper = Callable[[TenantScope, Any], Any]

_FUNCTION = """
def mapped(scope, given):
    copied = {copied}
{steps}
    return Message({values}) if copied else given
"""
# Each template leaves the mapped value of field `{0}` in `new_{0}`, and sets `copied` if the value has changed.
_VALUE = """
    new_{0} = old = given.{0}
    if old is not None:
        new_{0} = map_{0}(scope, old, given)
        if new_{0} is not old:
            if new_{0} is None:
                return None
            copied = True
"""
_STRUCT = """
    new_{0} = old = given.{0}
    if old is not None:
        new_{0} = map_{0}(scope, old)
        if new_{0} is not old:
            copied = True
"""
_LIST = """
    new_{0} = old = given.{0}
    if {1}:
        new_{0} = []
        copied = True
        for item in old:
            item = map_{0}({2})
            if item is not None:
                new_{0}.append(item)
"""


def message_mapper(
    message: type[Any], version: int, kinds: Mapping[str, FieldKind], *, inward: bool, above: str = ""
) -> MessageMapper | None:
    """Generate the function that translates the names in one version of a message. Return None if it has no names.

    `kinds` says what kind of name each field holds, by the field's path. With `inward`, the names that the tenant uses
    become the stored names, which have the tenant's prefix. Without `inward`, the direction is reversed.
    """
    fields = schema_of(message).fields
    names: dict[str, Any] = {"Message": message}
    steps = ""
    for field in fields:
        item = field.item or field
        path = above + field.name
        convert: Callable[..., Any] | None = None
        if not field.versions.covers(version):
            continue
        if item.struct is not None:
            convert = message_mapper(item.struct, version, kinds, inward=inward, above=f"{path}.")
        elif item.type in TEXTUAL:
            convert = kinds[path].inward if inward else kinds[path].outward
        if convert is not None and convert is not unchanged:
            names[f"map_{field.name}"] = convert
            steps += _step(field, outermost=not above)
    if not steps:
        return None
    values = ", ".join(f"new_{spec.name}" if f"map_{spec.name}" in names else f"given.{spec.name}" for spec in fields)
    text = _FUNCTION.format(copied=not above, steps=steps, values=values)
    exec(compile(text, f"<tenant mapper of {message.__name__} v{version}>", "exec"), names)
    mapper: MessageMapper = names["mapped"]
    return mapper


def _step(field: FieldSpec, *, outermost: bool) -> str:
    """Return the source code that translates a tenant's names in one field."""
    if field.item is None:
        return (_VALUE if field.struct is None else _STRUCT).format(field.name)
    arguments = "scope, item, given" if field.item.struct is None else "scope, item"
    return _LIST.format(field.name, "old is not None" if outermost else "old", arguments)
