"""Turns the parameters of a job into the values of its query, and infers the types that the client has left out."""

from __future__ import annotations

import re
from contextlib import suppress

import duckdb

from moldau.sql.errors import QueryError
from moldau.sql.postgres.backend import Job
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.types import TYPES_BY_OID, postgres_type
from moldau.sql.postgres.values.parameters import inferred_value, parameter_value

_UNKNOWN_OID = 705
# In a comparison, a string gets the other operand's type without inference. That is wrong for the values that match
# here: numbers may be rounded, and DuckDB has other notations for arrays, bytes, and dates with an offset or an era.
_NEEDS_TYPE = re.compile(rb"\s*[+-]?[\d.]+([eE][+-]?\d+)?\s*|\{.*|\\x.*|\d+-\d+-\d+ [+-][\d:]+|\d.* BC", re.DOTALL)


def bound_values(engine: duckdb.DuckDBPyConnection, job: Job, queries: PostgresQueries) -> list[object]:
    """Decode a job's parameters with `engine`. Raise QueryError if a value does not fit its declared type."""
    parameters = dict(enumerate(job.parameters or (), 1))
    oids = {number: oid for number, oid in enumerate(job.parameter_oids, 1) if oid not in (0, _UNKNOWN_OID)}
    declared = {number: TYPES_BY_OID[oid].duckdb_type for number, oid in oids.items() if oid in TYPES_BY_OID}
    if binary := [number for number, (_, is_binary) in parameters.items() if is_binary and number not in oids]:
        described = queries.describe(job.text, list(map(declared.get, parameters)), job.settings).parameter_types
        oids |= {number: postgres_type(described[number - 1]).oid for number in binary}
    values = [parameter_value(engine, oids.get(number, 0), *parameter) for number, parameter in parameters.items()]
    untyped = {number: content for number, (content, _) in parameters.items() if number not in oids}
    if not untyped or queries.is_for_dialect(job.text, job.settings):
        return values
    from moldau.sql.postgres.catalog.inference import value_types  # slow to import

    castable = {number for number, content in untyped.items() if not _NEEDS_TYPE.fullmatch(content or b"")}
    types = value_types(job.text, declared, lambda probe: queries.query(probe, values, job.settings), castable)
    for number in untyped.keys() & types.keys():
        # An invalid value stays a string. It may be in DuckDB's own notation, and otherwise the query rejects it.
        with suppress(QueryError, duckdb.ConversionException):
            values[number - 1] = inferred_value(engine, types[number], untyped[number])
    return values
