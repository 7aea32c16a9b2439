"""Translates `jsonb_to_record` and its relatives, whose result columns are defined by the query."""

from __future__ import annotations

from collections.abc import Sequence

from sqlglot import exp

from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.formats.json_text import type_of
from moldau.sql.postgres.dialect.model import JSON, JSONB, TEXT, TYPES, Value, string
from moldau.sql.postgres.dialect.parsing import name_of, require_only
from moldau.sql.postgres.dialect.scopes import Column, Relation, select_list
from moldau.sql.postgres.dialect.table import Call, Context, python_function
from moldau.sql.postgres.dialect.type_names import target_type

RECORD_FUNCTIONS = ("json_to_record", "json_to_recordset", "jsonb_to_record", "jsonb_to_recordset")


def record_query(call: Call, definitions: Sequence[exp.Expr]) -> Relation:
    """Return a query with one row for each JSON object, and one column for each definition."""
    has_types = all(isinstance(definition, exp.ColumnDef) for definition in definitions)
    if len(call.arguments) != 1 or not definitions or not has_types:
        raise mismatch(f"{call.name} needs one argument and typed columns, as in AS x(sku text, quantity int)")
    kind = TYPES[call.name.partition("_")[0]]
    if call.name.endswith("set"):
        objects = call.context.call(f"{kind.name}_array_elements", *call.arguments).sql
    else:
        objects = f"[{call.context.cast(call.arguments[0], kind)}]"
    rows = f"SELECT unnest(list_transform({objects}, lambda pg_item: py_json_record(pg_item))) AS pg_record"
    columns = [_column(Value("pg_record", kind), definition, call.context) for definition in definitions]
    return Relation(f"SELECT {select_list(columns)} FROM ({rows}) AS pg_records", columns)


@python_function("VARCHAR", result="VARCHAR")
def py_json_record(document: str) -> str:
    """Return a document unchanged if it is an object."""
    if type_of(document) != "object":
        raise ValueError(f"a record needs a JSON object, but the value has the type {type_of(document)}")
    return document


def _column(record: Value, definition: exp.Expr, context: Context) -> Column:
    """Return the member that a definition names. JSON's null becomes NULL, also in a column of JSON."""
    require_only(definition, "this", "kind")
    name = name_of(definition.this)
    target = target_type(definition.args["kind"])
    if target.element:
        raise unsupported("an array in a column definition list", "define the column as jsonb")
    text = context.call("->>", record, string(name, TEXT))
    if target not in (JSON, JSONB):
        return Column(name, context.cast(text, target))
    member = context.cast(context.call("->", record, string(name, TEXT)), target)
    return Column(name, Value(f"(CASE WHEN {text} IS NOT NULL THEN {member} END)", target))
