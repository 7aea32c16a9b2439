"""Checks and normalizes the defaults of Avro fields.

A schema gives each default as JSON. Bytes are written as Latin-1 text, and a union's value does not name its branch.
"""

from __future__ import annotations

from typing import Any

from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion


def fits(type_: AvroType, value: Any) -> bool:
    """Return whether a value is a valid default for a type. Any union branch may match (Avro 1.12)."""
    return _fits(type_, value, {})


def _fits(type_: AvroType, value: Any, known: dict[tuple[int, int], bool]) -> bool:
    """Return whether a default fits a type. `known` caches checks that nested unions would repeat."""
    if not isinstance(value, list | dict):
        return _scalar_fits(type_, value)
    pair = (id(type_), id(value))
    if pair not in known:
        known[pair] = _container_fits(type_, value, known)
    return known[pair]


def _container_fits(type_: AvroType, value: Any, known: dict[tuple[int, int], bool]) -> bool:
    """Return whether a list or dict is a valid default for an Avro type."""
    match type_:
        case AvroUnion():
            for branch in type_.branches:
                if isinstance(branch, AvroRecord) and isinstance(value, dict) and not branch.complete:
                    # The record is still being defined. Java's Avro rejects such a default, even if a later branch
                    # fits.
                    return False
                if _fits(branch, value, known):
                    return True
        case AvroArray():
            return isinstance(value, list) and all(_fits(type_.items, item, known) for item in value)
        case AvroMap():
            return isinstance(value, dict) and all(_fits(type_.values, item, known) for item in value.values())
        case AvroRecord() if isinstance(value, dict):
            # A default that contains its own record type would be infinite.
            return type_.complete and all(
                _fits(field.type, value[field.name], known) if field.name in value else field.has_default
                for field in type_.fields
            )
    return False


def _scalar_fits(type_: AvroType, value: Any) -> bool:
    match type_.kind:
        case "union":
            return isinstance(type_, AvroUnion) and any(_scalar_fits(branch, value) for branch in type_.branches)
        case "null":
            return value is None
        case "boolean":
            return isinstance(value, bool)
        case "int" | "long":
            bits = 31 if type_.kind == "int" else 63
            return type(value) is int and -(1 << bits) <= value < 1 << bits
        case "float" | "double":
            return type(value) in (int, float)
        case "string" | "bytes" | "enum" | "fixed":
            return isinstance(value, str)
    return False


def typed(type_: AvroType, value: Any) -> Any:
    """Return a default with its integers turned into floats wherever the type is float or double."""
    if isinstance(type_, AvroUnion):
        fitting = next((branch for branch in type_.branches if fits(branch, value)), None)
        return value if fitting is None else typed(fitting, value)
    if isinstance(type_, AvroArray) and isinstance(value, list):
        return [typed(type_.items, item) for item in value]
    if isinstance(type_, AvroMap) and isinstance(value, dict):
        return {key: typed(type_.values, item) for key, item in value.items()}
    if isinstance(type_, AvroRecord) and isinstance(value, dict):
        fields = {field.name: field.type for field in type_.fields}
        return {key: typed(fields[key], item) if key in fields else item for key, item in value.items()}
    return float(value) if type_.kind in ("float", "double") and type(value) is int else value
