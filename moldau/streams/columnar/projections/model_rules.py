"""Finds out whether a pydantic model can be read by column, without building its instances.

That is so if validation runs none of the user's code and changes no value. The answer comes from the model's core
schema, which is what pydantic executes. Only the listed parts of a schema are accepted, so a feature that is unknown
here, also one of a later pydantic, leaves the model to `model_validate_json`.

Constraints, lists and maps are still checked by pydantic, with one call for a whole column.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, get_args, get_origin
from uuid import UUID

import msgspec
from pydantic import BaseModel
from pydantic_core import SchemaValidator, core_schema

from moldau.streams.columnar.projections.class_rules import ClassRules, FieldRule, choices_of
from moldau.streams.columnar.projections.projection import MAX_FIELDS
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.values.value_classes import ValueField

_Schema = Mapping[str, Any]

_BOUNDS = {"gt", "ge", "lt", "le", "multiple_of"}
_LENGTHS = {"min_length", "max_length"}
_CONSTRAINTS = {
    "int": _BOUNDS,
    "float": {*_BOUNDS, "allow_inf_nan"},
    "decimal": {*_BOUNDS, "allow_inf_nan", "max_digits", "decimal_places"},
    "str": {*_LENGTHS, "pattern"},
}
# The accepted types of schemas, each with its accepted keys.
_KEYS = {
    **_CONSTRAINTS,
    **{name: set[str]() for name in ("any", "bool", "date", "uuid")},
    "datetime": {"tz_constraint", "microseconds_precision"},
    "enum": {"cls", "members", "sub_type"},
    "literal": {"expected"},
    "list": {*_LENGTHS, "items_schema"},
    "dict": {*_LENGTHS, "keys_schema", "values_schema"},
    "nullable": {"schema"},
    "default": {"schema", "default", "default_factory", "default_factory_takes_data"},
    "definitions": {"schema", "definitions"},
    "definition-ref": {"schema_ref"},
    "model": {"cls", "schema", "config", "custom_init", "root_model", "generic_origin", "frozen"},
    "model-fields": {"fields", "model_name", "computed_fields"},
    "model-field": {"schema", "validation_alias", "serialization_alias", "serialization_exclude", "frozen"},
}
# The kernel accepts no value that needs a conversion, so it suits both the strict and the lax mode.
_COMMON_KEYS = {"type", "ref", "metadata", "serialization", "strict"}
_CONFIG_KEYS = {
    "cache_strings",
    "extra_fields_behavior",
    "from_attributes",
    "hide_input_in_errors",
    "loc_by_alias",
    "revalidate_instances",
    "serialize_by_alias",
    "strict",
    "title",
    "validate_by_alias",
    "validate_by_name",
}
_HOOKS = {"__new__", "__getattribute__", "__get_pydantic_core_schema__", "model_validate_json"}
_SCALARS = {
    "any": Any,
    "bool": bool,
    "date": date,
    "datetime": datetime,
    "decimal": Decimal,
    "float": float,
    "int": int,
    "str": str,
    "uuid": UUID,
}


def model_rules(value: ValueType) -> ClassRules | None:
    """Return the rules of a model, or None if only pydantic can tell its values."""
    cls = value.type
    if not cls.__pydantic_complete__ or not 0 < len(value.fields) <= MAX_FIELDS:
        return None
    whole = cls.__pydantic_core_schema__
    if not all(map(_is_plain, _parts(whole))):
        return None
    definitions = whole.get("definitions", [])
    model = _unwrapped(whole, definitions)
    fields = {field.name: _field_rule(value, field, model, definitions) for field in value.fields}
    rules = {name: rule for name, rule in fields.items() if rule is not None}
    if len({rule.json_name for rule in rules.values()}) < len(fields):
        return None
    is_closed = model["config"].get("extra_fields_behavior") == "forbid"
    return ClassRules(rules, is_closed=is_closed, rounds_times=False, reads_numbers_as_floats=True)


def _parts(schema: _Schema) -> Iterator[_Schema]:
    """Yield a schema, and then the schemas inside it. The caller must stop at the first one that is not plain."""
    yield schema
    inner = [schema[key] for key in ("schema", "items_schema", "keys_schema", "values_schema") if key in schema]
    for part in (*inner, *schema.get("definitions", ()), *schema.get("fields", {}).values()):
        yield from _parts(part)


def _is_plain(schema: _Schema) -> bool:
    """Return whether a schema only checks values. The schemas inside it are not examined."""
    kind = schema["type"]
    if kind not in _KEYS or not schema.keys() <= _KEYS[kind] | _COMMON_KEYS:
        return False
    if kind == "datetime":
        return schema.get("tz_constraint") in (None, "aware") and schema.get("microseconds_precision") != "error"
    return kind != "model" or _is_plain_model(schema)


def _is_plain_model(schema: _Schema) -> bool:
    """Return whether a model's class and configuration leave validation and the reading of fields as they are."""
    cls = schema["cls"]
    config = schema["config"]
    if schema.get("custom_init") or schema.get("root_model") or config.get("validate_by_alias") is False:
        return False
    if not all(key in _CONFIG_KEYS or key.startswith("ser_json_") for key in config):
        return False
    own_names = {name for base in cls.__mro__ if base not in BaseModel.__mro__ for name in vars(base)}
    # An attribute of the class may be a property that hides the field. A plugin replaces the validator.
    return own_names.isdisjoint({*_HOOKS, *cls.model_fields}) and type(cls.__pydantic_validator__) is SchemaValidator


def _unwrapped(schema: _Schema, definitions: list[Any]) -> _Schema:
    """Return the schema of a value that is present and not null, with references resolved."""
    while schema["type"] in ("definitions", "default", "nullable"):
        schema = schema["schema"]
    if schema["type"] == "definition-ref":
        return _unwrapped(next(known for known in definitions if known["ref"] == schema["schema_ref"]), definitions)
    return schema


def _is_nullable(field: _Schema) -> bool:
    schema = field["schema"]
    return bool((schema["schema"] if schema["type"] == "default" else schema)["type"] == "nullable")


def _field_rule(value: ValueType, field: ValueField, model: _Schema, definitions: list[Any]) -> FieldRule | None:
    """Return the rule of a model's field, or None if the kernel cannot read it as pydantic does."""
    config = model["config"]
    declared = model["schema"]["fields"][field.name]
    schema = _unwrapped(declared["schema"], definitions)
    json_name = declared.get("validation_alias", field.name)
    if not isinstance(json_name, str) or not json_name.isprintable() or {'"', "\\"}.intersection(json_name):
        return None
    if not _fits(value.type, field, schema) or _is_nullable(declared) != (without_none(field.type) != field.type):
        return None
    constraints = _CONSTRAINTS.get(schema["type"], set()).intersection(schema)
    if schema.get("decimal_places") == value.schema[field.name].scale:  # The column has no room for more places.
        constraints.discard("decimal_places")
    validator = SchemaValidator(core_schema.definitions_schema(core_schema.list_schema(schema), definitions), config)
    # Where the alias is missing, pydantic may find the field by its name.
    has_second_name = json_name != field.name and config.get("validate_by_name")
    return FieldRule(
        json_name,
        has_default=field.default is not msgspec.NODEFAULT and not has_second_name,
        decode_array=validator.validate_json,
        check_constraints=partial(validator.validate_python, strict=False) if constraints else None,
        needs_time_zone="tz_constraint" in schema,
    )


def _fits(cls: Any, field: ValueField, schema: _Schema) -> bool:
    """Return whether a field's schema is that of its annotation. An entry in `Annotated` can replace the schema."""
    annotation = without_none(field.type)
    match schema["type"]:
        case "model":
            return annotation is schema["cls"] and not cls.model_fields[field.name].metadata
        case "list" | "dict":
            return (get_origin(annotation) or annotation) in (list, dict)
        case "literal":
            return list(schema["expected"]) == choices_of(field)
        case "enum":
            return annotation is schema["cls"] and [member.value for member in schema["members"]] == choices_of(field)
        case kind:
            return (get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation) is _SCALARS[kind]
