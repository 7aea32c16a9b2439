"""Translates sort orders and window definitions."""

from __future__ import annotations

from sqlglot import exp

from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.expressions import translate
from moldau.sql.postgres.dialect.model import INT8, INTERVAL, NUMBERS, UNKNOWN, named_type
from moldau.sql.postgres.dialect.parsing import name_of, require_only
from moldau.sql.postgres.dialect.predicates import comparable
from moldau.sql.postgres.dialect.scopes import Scope
from moldau.sql.postgres.dialect.source_types import group_key, sort_key


def direction(term: exp.Expr) -> str:
    """Return the direction of a sort term and its place for NULL, which sqlglot has set to PostgreSQL's default."""
    require_only(term, "this", "desc", "nulls_first")
    order = "DESC" if term.args.get("desc") else "ASC"
    return f"{order} NULLS {'FIRST' if term.args.get('nulls_first') else 'LAST'}"


def order_by(node: exp.Expr, scope: Scope) -> str:
    """Translate the ORDER BY of an aggregate or window."""
    terms = [f"{sort_key(comparable(translate(term.this, scope)))} {direction(term)}" for term in node.expressions]
    return f" ORDER BY {', '.join(terms)}"


def expanded_window(node: exp.Expr, scope: Scope) -> exp.Expr:
    """Return a window's definition together with the clauses of the named window that it refers to."""
    require_only(node, "this", "alias", "over", "partition_by", "order", "spec")
    window = exp.Window()
    if base := node.args.get("alias"):
        if name_of(base) not in scope.windows:
            raise mismatch(f'the window "{name_of(base)}" does not exist')
        window.args.update(scope.windows[name_of(base)].args)
    window.args.update({part: node.args[part] for part in ("partition_by", "order", "spec") if node.args.get(part)})
    return window


def over(node: exp.Expr, scope: Scope) -> str:
    """Translate an OVER clause."""
    clauses = expanded_window(node, scope).args
    sql = ""
    if keys := clauses.get("partition_by"):
        sql += "PARTITION BY " + ", ".join(group_key(comparable(translate(key, scope))) for key in keys)
    if order := clauses.get("order"):
        sql += order_by(order, scope)
    if frame := clauses.get("spec"):
        start = _bound(frame, "start", order, scope)
        sql += f" {frame.args['kind']} BETWEEN {start} AND {_bound(frame, 'end', order, scope)}"
        if excluded := frame.args.get("exclude"):
            sql += f" EXCLUDE {excluded.name}"
    return f" OVER ({sql})"


def _bound(frame: exp.Expr, end: str, order: exp.Expr | None, scope: Scope) -> str:
    """Translate the start or end of a window's frame."""
    bound = frame.args.get(end) or "CURRENT ROW"
    side = frame.args.get(f"{end}_side") or ""
    if isinstance(bound, str):
        return f"{bound} {side}"
    offset = translate(bound, scope)
    if offset.is_null or (offset.literal or "").startswith("-"):
        raise unsupported("a frame offset that is negative or NULL", "use PRECEDING or FOLLOWING for the direction")
    if frame.args["kind"].upper() != "RANGE":
        offset = scope.context.cast(offset, INT8)
    elif offset.type == UNKNOWN and order:
        key = translate(order.expressions[0].this, scope).type.name
        offset = scope.context.cast(offset, named_type(key) if key in (kind.name for kind in NUMBERS) else INTERVAL)
    return f"{offset} {side}"
