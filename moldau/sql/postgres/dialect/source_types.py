"""Compares and converts the columns of captured tables by the types that they have in their database.

Enums, `char(n)` and `inet` are held as the text that PostgreSQL prints, and are compared by a key. DuckDB's ENUM is not
used, because a row can have a label that is newer than the table's declaration. Such a row must stay readable.
A jsonb value is also held as text and compared by a key, wherever it comes from.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_interface

from moldau.client.views.captured_tables import OPAQUE_TYPES, SourceType
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.sql.postgres.dialect.errors import invalid, unsupported
from moldau.sql.postgres.dialect.model import JSON, JSONB, STRINGS, TEXT, VARCHAR, Type, Value, if_present
from moldau.sql.postgres.dialect.table import checked, fill, python_function
from moldau.sql.syntax import string_literal

_UNKNOWN_LABEL = (
    f"the order of an enum's value is unknown; check its spelling, or run {snapshot_command()} if the label is new"
)
_NEW_LABEL_ADVICE = f"if the label is new, cast the column to text, or run {snapshot_command()}"
_MYSQL_ENUM = "enum"  # the name of the source type, because MySQL's enums have no names of their own
RANGE_BOUNDS = {
    "int4range": "int4",
    "int8range": "int8",
    "numrange": "numeric",
    "tsrange": "timestamp",
    "tstzrange": "timestamptz",
    "daterange": "date",
}
_RANGE_ADVICE = (
    "use its bounds, as in lower(r) <= x AND x < upper(r); a missing bound is NULL, and lower_inc, upper_inc and "
    "isempty tell the rest"
)
_TEXTS = {
    "bpchar": "rtrim({0}, ' ')",
    "inet": "({0} || CASE WHEN contains({0}, '/') THEN '' WHEN contains({0}, ':') THEN '/128' ELSE '/32' END)",
}


def with_source_type(column: Value, source: SourceType | None) -> Value:
    """Return a captured column with its database's type, unless the connector has converted it to another kind."""
    if source is None:
        return column
    kind = column.type.element or column.type
    if kind == TEXT and (source.labels or source.name in ("bpchar", "inet", *OPAQUE_TYPES)):
        kind = Type("enum" if source.labels else source.name, TEXT.duckdb, source=source)
    elif kind == TEXT and source.name == "varchar":
        kind = VARCHAR
    elif kind.name == source.name == "numeric":
        kind = replace(kind, is_padded=True)
    elif kind == JSONB and source.name == "json":
        kind = JSON
    return Value(column.sql, kind.array() if column.type.element else kind)


def printed(value: Value) -> Value:
    """Return a value of a source type as the text that clients see. Other values stay as they are."""
    return replace(value, type=TEXT) if value.type.source else value


def cast_to_text(value: Value) -> Value:
    """Translate the cast of a source type to text, which removes padding and adds a netmask."""
    return Value(fill(_TEXTS.get(value.type.name, "{0}"), value), TEXT)


def cast_to_enum(text: Value, target: Type) -> Value:
    """Translate the cast of a text to an enum. The query fails if the text is not one of the enum's labels."""
    source = _strict_enum(target)
    if source is None:
        return replace(text, type=target)
    if text.literal is not None:
        _check_label(text.literal, source)
        return replace(text, type=target)
    template = "(CASE WHEN if(NOT list_contains({1}, {0}), py_wrong_label({2}, {0}), true) THEN {0} END)"
    return Value(fill(template, text, _label_list(source), string_literal(source.name)), target)


def check_labels(left: Value, right: Value) -> None:
    """Reject a text constant that is compared with an enum, and is not one of its labels.

    Clients cast such constants to text, because the catalog shows an enum as text. `cast_to_enum` checks the constants
    that have no type.
    """
    for enum, other in ((left, right), (right, left)):
        source = _strict_enum(enum.type)
        if source is None or (other.type.element or other.type) not in STRINGS:
            continue
        texts = other.item_literals if other.type.element else [other.literal]
        for text in texts:
            if text is not None:
                _check_label(text, source)


def _strict_enum(kind: Type) -> SourceType | None:
    """Return the enum of a type or its elements, if its database rejects unknown labels. MySQL accepts them."""
    source = (kind.element or kind).source
    return source if source and source.labels and source.name != _MYSQL_ENUM else None


def _check_label(text: str, source: SourceType) -> None:
    if text not in source.labels:
        raise invalid(_wrong_label_message(source.name, text))


def _wrong_label_message(enum: str, text: str) -> str:
    return f'invalid input value for enum {enum}: "{text}"; {_NEW_LABEL_ADVICE}'


def _label_list(source: SourceType) -> str:
    return f"[{', '.join(map(string_literal, source.labels))}]"


def reject_opaque(kind: Type) -> None:
    """Reject a source type whose comparison is not implemented."""
    if kind.name in RANGE_BOUNDS:
        raise unsupported(f"this use of the type {kind.name}", _RANGE_ADVICE)
    if kind.name in OPAQUE_TYPES:
        advice = "use lower(...::text)" if kind.name == "citext" else "cast it to text, and use the functions of text"
        raise unsupported(f"this use of the type {kind.name}", advice)


def has_sort_key(kind: Type) -> bool:
    """Return whether DuckDB's order of a type differs from PostgreSQL's."""
    scalar = kind.element or kind
    return scalar.source is not None or scalar == JSONB


def has_group_key(value: Value) -> bool:
    """Return whether values that are equal in PostgreSQL can have different texts, which DuckDB would tell apart."""
    scalar = value.type.element or value.type
    return scalar == JSONB or scalar.has_mixed_lengths or any(has_group_key(field) for _, field in value.fields)


def group_key(value: Value) -> str:
    """Return SQL by which DuckDB groups values, or finds the distinct ones, as PostgreSQL does."""
    return sort_key(value) if has_group_key(value) else value.sql


def equality_key(value: Value) -> str:
    """Return SQL that is equal for the values that are equal in PostgreSQL."""
    return value.sql if value.type.name in ("enum", "enum[]") else sort_key(value)


def sort_key(value: Value) -> str:
    """Return SQL that sorts as the value does in PostgreSQL."""
    kind = value.type
    if any(has_sort_key(field.type) for _, field in value.fields):
        return if_present(value, f"row({', '.join(sort_key(field) for _, field in value.fields)})")
    if kind == JSONB:
        return f"py_jsonb_key({value})"
    if kind.element and has_sort_key(kind):
        return f"list_transform({value}, lambda pg_sorted: {sort_key(Value('pg_sorted', kind.element))})"
    if kind.source is None:
        return value.sql
    reject_opaque(kind)
    if kind.name == "enum":
        labels = _label_list(kind.source)
        return fill(checked("NOT list_contains({1}, {0})", _UNKNOWN_LABEL, "list_position({1}, {0})"), value, labels)
    return f"py_inet_key({value})" if kind.name == "inet" else cast_to_text(value).sql


def comparison_key(symbol: str, value: Value) -> str:
    """Return SQL for an operand of a comparison operator."""
    return equality_key(value) if symbol in ("=", "<>") else sort_key(value)


def sorted_list(items: str, element: Type, direction: str, nulls: str = "LAST") -> str:
    """Return SQL that sorts a list in PostgreSQL's order of its elements."""
    order = f"'{direction}', 'NULLS {nulls}'"
    if not has_sort_key(element):
        return f"list_sort({items}, {order})"
    keys = sort_key(Value("pg_list", element.array()))
    return f"list_transform([{items}], lambda pg_list: list_select(pg_list, list_grade_up({keys}, {order})))[1]"


def distinct_list(items: str, element: Type) -> str:
    """Return SQL that keeps the first of equal elements in a sorted list."""
    key = group_key(Value("pg_element", element))
    previous = group_key(Value("pg_list[pg_position - 1]", element))
    kept = f"list_filter(pg_list, lambda pg_element, pg_position: pg_position = 1 OR {key} IS DISTINCT FROM {previous})"
    return f"list_transform([{items}], lambda pg_list: {kept})[1]"


@python_function("VARCHAR", "VARCHAR", result="BOOLEAN")
def py_wrong_label(enum: str, text: str) -> bool:
    """Fail the query, because a text is not a label of an enum."""
    raise ValueError(_wrong_label_message(enum, text))


@python_function("VARCHAR", result="VARCHAR")
def py_inet_key(text: str) -> str:
    """Return a text that sorts by an address's version, network, netmask and host."""
    address = ip_interface(text)
    network = address.network
    return f"{address.version}{int(network.network_address):032x}{network.prefixlen:03}{int(address):032x}"


@python_function("VARCHAR", result="VARCHAR")
def py_inet(text: str) -> str:
    """Return an address without a netmask that covers all its bits, as PostgreSQL prints it."""
    address = ip_interface(text)
    return str(address).removesuffix(f"/{address.max_prefixlen}")
