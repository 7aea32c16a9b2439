"""Lists the functions that describe or change the session. The port defines them for both dialects."""

from __future__ import annotations

from moldau.sql.postgres.dialect.model import (
    UNKNOWN,
    string,
)
from moldau.sql.postgres.dialect.table import Call, rule, same
from moldau.sql.postgres.types import POSTGRES_PREFIX, postgres_type

same("version() -> text", "current_setting(text) -> text", "current_setting(text, bool) -> text")
same("current_database() -> name", "current_schema() -> name", "current_schemas(bool) -> name[]")
same("current_user() -> name", "session_user() -> name", "set_config(text, text, bool) -> text")
same("pg_backend_pid() -> int4", "pg_cancel_backend(int4) -> bool", "pg_terminate_backend(int4) -> bool")
# PostgreSQL's results have the types void and regtype, which clients read as text.
same("pg_advisory_unlock_all() -> text")


@rule("pg_typeof(any) -> text")
def _type_of(call: Call) -> str:
    [value] = call.arguments
    kind = postgres_type(value.type.duckdb if value.type.name == "native" else POSTGRES_PREFIX + value.type.name)
    name = string("unknown" if value.type == UNKNOWN else kind.sql_name)
    return f"if({value} IS NULL, {name}, {name})"  # an aggregate in the argument must still group the rows
