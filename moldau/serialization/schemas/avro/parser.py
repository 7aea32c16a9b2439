"""Parses the JSON of an Avro schema into types. Every error says where it is and what to write instead."""

from __future__ import annotations

import re
from typing import Any, Final

from moldau.serialization.schemas.avro.defaults import fits
from moldau.serialization.schemas.avro.printer import same_definition
from moldau.serialization.schemas.avro.types import (
    PRIMITIVES,
    AvroArray,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroMap,
    AvroName,
    AvroRecord,
    AvroType,
    AvroUnion,
    NamedType,
)
from moldau.serialization.schemas.errors import SchemaError, excerpt

_NAME: Final = re.compile(r"[^\W\d]\w*")
_ORDERS: Final = ("ascending", "descending", "ignore")
_TYPE_KEYS: Final = frozenset(
    ("doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases")
)
_FIELD_KEYS: Final = frozenset(("default", "doc", "name", "order", "type", "aliases"))
_MAX_FIXED_SIZE: Final = 2**31 - 1


class AvroParser:
    """Parses Avro schemas, and remembers their named types. Parse referenced schemas first.

    `strict` rejects invalid namespaces and defaults of the wrong type. It is off for stored schemas, which may have
    these mistakes.
    """

    def __init__(self, *, strict: bool = True) -> None:
        self.named: dict[str, NamedType] = {}
        self.strict = strict
        self.accepted_namespaces: frozenset[str] = frozenset()  # these namespaces are not validated

    def parse(self, node: Any, space: str = "", where: str = "the schema") -> AvroType:
        """Parse a JSON node into an Avro type.

        `space` is the enclosing namespace. `where` describes the node's location for error messages.
        """
        if isinstance(node, str):
            return self._known(node, space, where)
        if isinstance(node, list):
            return self._union(node, space, where)
        if not isinstance(node, dict):
            raise SchemaError(
                f"{where}: {excerpt(node)} is not a type; a type is a name, an object or a list (a union)"
            )
        kind = node.get("type")
        if not isinstance(kind, str):
            if kind is None:
                raise SchemaError(f'{where} has no "type"')
            raise SchemaError(f'{where}: "type" is not a name; replace this object with the value of its "type"')
        if kind in PRIMITIVES:
            return AvroType(kind=kind, properties=_extra_properties(node, _TYPE_KEYS))
        match kind:
            case "record" | "error":
                return self._record(node, space, where)
            case "enum":
                return self._enum(node, space, where)
            case "fixed":
                return self._fixed(node, space, where)
            case "array":
                items = self.parse(_required(node, "items", where), space, f"the items of {where}")
                return AvroArray(items=items, properties=_extra_properties(node, _TYPE_KEYS))
            case "map":
                values = self.parse(_required(node, "values", where), space, f"the values of {where}")
                return AvroMap(values=values, properties=_extra_properties(node, _TYPE_KEYS))
        return self._known(kind, space, where)

    def _known(self, text: str, space: str, where: str) -> AvroType:
        """Return the primitive or previously defined type with this name, or raise SchemaError."""
        if text in PRIMITIVES:
            return AvroType(kind=text)
        known = self.named.get(AvroName.of(text, space).full) or self.named.get(text)
        if known is None:
            raise SchemaError(
                f"{where}: unknown type {excerpt(AvroName.of(text, space).full)!r}; define it before its first use, or "
                "name the subject that defines it in the references"
            )
        return known

    def _union(self, nodes: list[Any], space: str, where: str) -> AvroUnion:
        branches = [self.parse(node, space, f"branch {index} of {where}") for index, node in enumerate(nodes)]
        labels = set()
        for branch in branches:
            if isinstance(branch, AvroUnion):
                raise SchemaError(f"{where}: a union is directly inside a union; put all types in one list")
            if branch.label in labels:
                raise SchemaError(f"{where}: the union has {excerpt(branch.label)} twice")
            labels.add(branch.label)
        return AvroUnion(branches=branches)

    def _checked_name(self, node: dict[str, Any], space: str, where: str) -> AvroName:
        text = node.get("name")
        if not isinstance(text, str):
            raise SchemaError(f'{where}: a {node["type"]} needs a "name"')
        namespace = _text(node, "namespace")
        name = AvroName.of(text, space if namespace is None else namespace)
        _check_name(name.short, f"the name of a {node['type']}")
        if name.full in PRIMITIVES:
            raise SchemaError(f"{where}: {name.full} is the name of a primitive type; choose another one")
        if self.strict and name.space and name.space not in self.accepted_namespaces:
            for part in name.space.split("."):
                _check_name(part, f"the namespace of {excerpt(name.full)}")
        return name

    def _record(self, node: dict[str, Any], space: str, where: str) -> NamedType:
        """Parse a record definition. Register its name first, so that its fields can refer to it."""
        name = self._checked_name(node, space, where)
        where = f"record {excerpt(name.full)}"
        record = AvroRecord(is_error=node["type"] == "error", **_common_attributes(node, name, where))
        earlier = self.named.get(name.full)
        self.named[name.full] = record
        fields = _required(node, "fields", where)
        if not isinstance(fields, list):
            raise SchemaError(f'{where}: "fields" is not a list')
        names = set()
        for field_node in fields:
            field = self._field(field_node, name.space, where)
            if field.name in names:
                raise SchemaError(f"{where} has the field {excerpt(field.name)} twice")
            names.add(field.name)
            record.fields.append(field)
        record.complete = True
        return self._define(record, earlier)

    def _field(self, node: Any, space: str, record: str) -> AvroField:
        """Parse and validate the definition of one field of a record."""
        if not isinstance(node, dict):
            raise SchemaError(f'{record}: a field must be an object with "name" and "type", not {excerpt(node)}')
        name = node.get("name")
        if not isinstance(name, str):
            raise SchemaError(f'{record}: a field has no "name"')
        where = f"field {excerpt(name)} of {record}"
        _check_name(name, where)
        type_ = self.parse(_required(node, "type", where), space, where)
        order = node.get("order", "ascending")
        if not isinstance(order, str) or order.lower() not in _ORDERS:
            raise SchemaError(f'{where}: "order" must be one of {", ".join(_ORDERS)}, not {excerpt(order)}')
        field = AvroField(
            name=name,
            type=type_,
            doc=_text(node, "doc"),
            has_default="default" in node,
            default=node.get("default"),
            order=order.lower(),
            aliases=_aliases(node, where),
            properties=_extra_properties(node, _FIELD_KEYS),
        )
        if field.has_default:
            self._check_default(field, where)
        return field

    def _check_default(self, field: AvroField, where: str) -> None:
        if field.type.kind in ("float", "double") and isinstance(field.default, str):
            try:
                field.default = float(field.default)
            except ValueError:
                raise SchemaError(f"{where}: the default {excerpt(field.default)!r} is not a number") from None
        if self.strict and not fits(field.type, field.default):
            wanted = field.type.label
            if isinstance(field.type, AvroUnion):
                wanted = "any of " + ", ".join(branch.label for branch in field.type.branches)
            given = "null" if field.default is None else excerpt(field.default)
            hint = ' (null without quotes is the value null, "null" is a string)' if field.default == "null" else ""
            raise SchemaError(f"{where}: the default {given} is not of type {excerpt(wanted)}{hint}")

    def _enum(self, node: dict[str, Any], space: str, where: str) -> NamedType:
        name = self._checked_name(node, space, where)
        where = f"enum {excerpt(name.full)}"
        symbols = _required(node, "symbols", where)
        if not isinstance(symbols, list) or not all(isinstance(symbol, str) for symbol in symbols):
            raise SchemaError(f'{where}: "symbols" is not a list of names')
        seen = set()
        for symbol in symbols:
            _check_name(symbol, f"a symbol of {where}")
            if symbol in seen:
                raise SchemaError(f"{where} has the symbol {excerpt(symbol)} twice")
            seen.add(symbol)
        default = _text(node, "default")
        if default is not None and default not in seen:
            raise SchemaError(f"{where}: the default {excerpt(default)} is not one of its symbols")
        enum = AvroEnum(symbols=symbols, default=default, **_common_attributes(node, name, where, "default"))
        return self._define(enum, self.named.get(name.full))

    def _fixed(self, node: dict[str, Any], space: str, where: str) -> NamedType:
        name = self._checked_name(node, space, where)
        where = f"fixed {excerpt(name.full)}"
        size = _required(node, "size", where)
        if type(size) is not int or not 0 <= size <= _MAX_FIXED_SIZE:
            raise SchemaError(f'{where}: "size" must be a number of bytes, not {excerpt(size)}')
        return self._define(AvroFixed(size=size, **_common_attributes(node, name, where)), self.named.get(name.full))

    def _define(self, type_: NamedType, earlier: NamedType | None) -> NamedType:
        """Register a named type and return it.

        A second, identical definition is allowed, because schema generators write such duplicates.
        """
        if earlier is None:
            self.named[type_.name.full] = type_
            return type_
        self.named[type_.name.full] = earlier
        inside_itself = isinstance(earlier, AvroRecord) and not earlier.complete
        if inside_itself or not same_definition(earlier, type_):
            raise SchemaError(f"{excerpt(type_.name.full)} is defined twice, in different ways")
        return earlier


def _common_attributes(node: dict[str, Any], name: AvroName, where: str, *own_keys: str) -> dict[str, Any]:
    """Return the name, doc, aliases and properties of a named type."""
    return {
        "name": name,
        "doc": _text(node, "doc"),
        "aliases": [AvroName.of(alias, name.space) for alias in _aliases(node, where)],
        "properties": _extra_properties(node, _TYPE_KEYS.union(own_keys)),
    }


def _check_name(name: str, where: str) -> None:
    if not _NAME.fullmatch(name):
        raise SchemaError(
            f"{where}: {excerpt(name)!r} is not a valid name; use letters, digits and _, and do not start with a digit"
        )


def _required(node: dict[str, Any], key: str, where: str) -> Any:
    if key not in node:
        raise SchemaError(f'{where} has no "{key}"')
    return node[key]


def _text(node: dict[str, Any], key: str) -> str | None:
    value = node.get(key)
    return value if isinstance(value, str) else None


def _aliases(node: dict[str, Any], where: str) -> list[str]:
    aliases = node.get("aliases", [])
    if not isinstance(aliases, list) or not all(isinstance(alias, str) for alias in aliases):
        raise SchemaError(f'{where}: "aliases" is not a list of names')
    return list(dict.fromkeys(aliases))


def _extra_properties(node: dict[str, Any], known: frozenset[str]) -> dict[str, Any]:
    return {key: value for key, value in node.items() if key not in known}
