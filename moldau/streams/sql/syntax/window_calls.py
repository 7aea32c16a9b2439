"""Recognizes `tumble`, `hop` and `session` in FROM."""

from __future__ import annotations

from sqlglot import exp

from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import WindowCall

_PARAMETERS = {"tumble": "table, time, size", "hop": "table, time, slide, size", "session": "table, time, gap"}


def function_name(node: object) -> str:
    """Return the name of a call in lower case, or "" for any other node."""
    return node.name.lower() if isinstance(node, exp.Anonymous) else ""


def window_call(table: exp.Table) -> WindowCall | None:
    """Parse a FROM item as a call of `tumble`, `hop` or `session`. Return None for any other item.

    Flink's `TABLE(...)` and `DESCRIPTOR(...)` are accepted. Raise `SqlError` for wrong arguments.
    """
    call = _unwrapped(table.this, "table")
    kind = function_name(call)
    if kind not in _PARAMETERS:
        return None
    usage = f"write {kind}({_PARAMETERS[kind]}), with durations such as INTERVAL '1 minute'"
    if len(call.expressions) != _PARAMETERS[kind].count(",") + 1:
        raise SqlError(f"wrong number of arguments: {usage}", call)
    source, time, *durations = call.expressions
    if (isinstance(source, exp.Column) and not source.table) or source.is_string:
        name = exp.to_identifier(source.name, quoted=True)
        name.meta.update((source if source.is_string else source.this).meta)
        source = exp.Table(this=name)
    elif isinstance(source, exp.Anonymous):
        source = exp.Table(this=source.copy())
    elif not isinstance(source, exp.Subquery):
        raise SqlError(f"the first argument must be a table or a subquery: {usage}", source)
    time = _unwrapped(time, "descriptor")
    slide = durations[0] if kind == "hop" else None
    return WindowCall(kind, source, None if function_name(time) == "proctime" else time, durations[-1], slide)


def _unwrapped(node: exp.Expr, function: str) -> exp.Expr:
    """Return the argument if `node` is a one-argument call of `function`, and otherwise `node`."""
    return node.expressions[0] if function_name(node) == function and len(node.expressions) == 1 else node
