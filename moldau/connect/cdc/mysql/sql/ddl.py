"""Parses DDL statements into their effects on the rows and columns of tables.

Every clause is assumed to change rows, except for the clauses that are listed here as harmless. At worst, an unknown or
misread clause therefore causes a needless snapshot. It never leaves wrong rows in a target table.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from moldau.connect.cdc.mysql.sql.column_types import ColumnType, declared_type
from moldau.connect.cdc.mysql.sql.tokens import Tokens
from moldau.connect.cdc.names import TableId

_NOT_COLUMNS = frozenset({
    "INDEX", "KEY", "UNIQUE", "FULLTEXT", "SPATIAL", "PRIMARY", "FOREIGN", "CONSTRAINT", "CHECK", "PARTITION", "LIKE",
})  # fmt: skip
_NOT_COLUMN_PAIRS = frozenset({("SYSTEM", "VERSIONING"), ("PERIOD", "FOR"), ("VECTOR", "INDEX"), ("VECTOR", "KEY")})
# If a column's definition has one of these words, the server may compute values for the existing rows.
_COMPUTING = frozenset({"AS", "AUTO_INCREMENT", "SERIAL", "PRIMARY", "KEY"})
_HARMLESS = frozenset({
    "ALTER", "ALGORITHM", "LOCK", "FORCE", "ORDER", "ENABLE", "DISABLE", "WITH", "WITHOUT",
    "PARTITION", "REMOVE", "REORGANIZE", "COALESCE", "REBUILD", "OPTIMIZE", "ANALYZE", "CHECK", "UPGRADE",
    "COMMENT", "AUTO_INCREMENT", "DEFAULT", "CHARACTER", "CHARSET", "COLLATE", "ENGINE", "ROW_FORMAT",
    "KEY_BLOCK_SIZE", "AVG_ROW_LENGTH", "MAX_ROWS", "MIN_ROWS", "PACK_KEYS", "CHECKSUM", "DELAY_KEY_WRITE",
    "STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "COMPRESSION", "ENCRYPTION", "ENCRYPTED",
    "ENCRYPTION_KEY_ID", "PAGE_COMPRESSED", "PAGE_COMPRESSION_LEVEL", "PAGE_CHECKSUM", "TRANSACTIONAL", "TABLESPACE",
    "AUTOEXTEND_SIZE", "SECONDARY_ENGINE", "SECONDARY_LOAD", "SECONDARY_UNLOAD",
})  # fmt: skip
# These engines store exactly the rows that are written. Other engines may discard rows or fetch them from elsewhere.
_STORING_ENGINES = frozenset({"INNODB", "MYISAM", "ARIA", "ROCKSDB"})


class ColumnEdit(NamedTuple):
    """A clause that adds (`old` is None), drops (`new` is None), renames or redefines a column."""

    old: str | None
    new: str | None
    type: ColumnType | None = None  # None if the type does not change
    is_conditional: bool = False  # whether the clause has IF EXISTS or IF NOT EXISTS
    sets_values: bool = False  # existing rows get a default or a computed value


class Created(NamedTuple):
    table: TableId
    columns: dict[str, ColumnType]
    like: TableId | None
    replaces: bool
    is_conditional: bool
    has_unlogged_rows: bool


class Dropped(NamedTuple):
    table: TableId  # an empty table name means all tables of the database
    is_conditional: bool = False


class Moved(NamedTuple):
    table: TableId
    to: TableId


class Truncated(NamedTuple):
    table: TableId


class Hidden(NamedTuple):
    table: TableId  # a name that one session uses for a temporary table


@dataclass
class Altered:
    table: TableId
    columns: list[ColumnEdit] = field(default_factory=list)
    # The reason why the statement may have changed existing rows, such as the first clause that can do so. The edits in
    # `columns` do not count here.
    cause: str | None = None
    drops_constraint: bool = False


Effect = Created | Dropped | Moved | Truncated | Hidden | Altered


def created(tokens: Tokens, *, replaces: bool, is_conditional: bool) -> Created:
    """Parse the rest of a statement after CREATE TABLE."""
    table = tokens.table()
    columns = {}
    like = None
    # A SELECT in the statement means that the copied rows are not in the binlog. With binlog_format=ROW, the server
    # would have logged the CREATE without its SELECT, and then the rows.
    words = tokens.words()
    has_unlogged_rows = "SELECT" in words or "TABLE" in words or _has_other_engine(words)
    for item in tokens.group() or [tokens]:
        if item.skip("LIKE"):
            like = item.table()
        elif item is not tokens and _is_column(item):
            name = item.name()
            columns[name] = declared_type(item)
    return Created(table, columns, like, replaces, is_conditional, has_unlogged_rows)


def moved(tokens: Tokens) -> list[Effect]:
    """Parse the rest of a statement after RENAME TABLE. The server renames from left to right."""
    effects: list[Effect] = []
    for item in tokens.items():
        table = item.table()
        item.skip_past("TO")
        effects.append(Moved(table, item.table()))
    return effects


def altered(tokens: Tokens, *, ignores_errors: bool, is_strict: bool) -> list[Effect]:
    """Parse the rest of a statement after ALTER TABLE, and return its effects.

    `is_strict` means that the session's sql_mode rejects values that do not fit.
    """
    alteration = Altered(tokens.table())
    effects: list[Effect] = [alteration]
    if ignores_errors or tokens.is_cut:
        alteration.cause = "ALTER IGNORE TABLE" if ignores_errors else "a very long ALTER TABLE"
    if "REORGANIZE" in (words := tokens.words()) and ("VALUES", "IN") in pairwise(words):
        # Reorganizing LIST partitions deletes the rows that belong to none of the new partitions.
        alteration.cause = "REORGANIZE PARTITION"
    if tokens.skip("WAIT"):
        tokens.take()
    tokens.skip("NOWAIT")
    is_list = False
    for clause in tokens.items():
        # Skip an item that only continues a list of names, such as `b` in `PARTITION a, b` or `ORDER BY a, b`.
        if is_list and clause.peek(1) in ("", "INTO"):
            continue
        is_list = "PARTITION" in (clause.peek(), clause.peek(1)) or clause.peek() == "ORDER"
        start = " ".join(filter(str.isidentifier, (clause.peek(), clause.peek(1))))
        if not _read_clause(clause, alteration, effects, is_strict):
            alteration.cause = alteration.cause or f"ALTER TABLE ... {start}"
    return effects


def _read_clause(clause: Tokens, alteration: Altered, effects: list[Effect], is_strict: bool) -> bool:
    """Parse one clause of an ALTER TABLE into `alteration` and `effects`.

    Return False if the clause may change rows in a way that these effects do not describe.
    """
    words = clause.words()
    verb = clause.word()
    if verb in ("ADD", "DROP") and not (clause.skip("COLUMN") or _is_column(clause)):
        if verb == "ADD":
            return "PRIMARY" not in words and words[1] != "SYSTEM"
        # The clause may drop a foreign key. Cascading changes are not in the binlog, so the connector infers them from
        # the foreign keys in the catalog. But the catalog no longer shows a dropped key. This clause is then the only
        # sign that cascades may have been missed.
        alteration.drops_constraint |= words[1] in ("FOREIGN", "CONSTRAINT")
        return words[1] in ("INDEX", "KEY", "CHECK") and "`PRIMARY`" not in words
    if verb in ("ADD", "DROP", "CHANGE", "MODIFY") or (verb == "RENAME" and clause.peek() == "COLUMN"):
        clause.skip("COLUMN")
        is_conditional = clause.skip_condition()
        for item in clause.group() or [clause]:
            if item is clause or _is_column(item):
                alteration.columns.append(_column_edit(verb, item, is_strict)._replace(is_conditional=is_conditional))
        return "PRIMARY" not in words
    if verb == "RENAME":
        if clause.peek() not in ("INDEX", "KEY"):
            clause.skip("TO", "AS", "=")
            effects.append(Moved(alteration.table, clause.table()))
        return True
    if verb in ("EXCHANGE", "CONVERT") and clause.skip_past("TABLE"):
        other = clause.table()
        effects.append(Dropped(other) if words[1] == "TABLE" else Altered(other, cause=f"{verb} PARTITION"))
        return False
    # DISCARD TABLESPACE makes the table unreadable, so take no snapshot yet. IMPORT TABLESPACE will trigger one.
    if verb == "DISCARD":
        return True
    return verb in _HARMLESS and not _has_other_engine(words)


def _column_edit(verb: str, tokens: Tokens, is_strict: bool) -> ColumnEdit:
    """Parse a column's ADD, DROP, RENAME, CHANGE or MODIFY clause, and decide whether it sets values in rows."""
    name = tokens.name()
    if verb == "DROP":
        return ColumnEdit(name, None)
    if verb == "RENAME":
        tokens.skip("TO")
        return ColumnEdit(name, tokens.name())
    new = tokens.name() if verb == "CHANGE" else name
    is_serial = tokens.peek() == "SERIAL"
    kind = declared_type(tokens)
    words = tokens.words()
    # Without explicit_defaults_for_timestamp, a TIMESTAMP is NOT NULL unless it says otherwise.
    if kind.name == "timestamp" and "NULL" not in words:
        kind = replace(kind, nullable=False)
    is_computed = is_serial or not _COMPUTING.isdisjoint(words)
    if verb != "ADD":
        # Redefining a text column can change its character set. Without strict mode, the server then silently replaces
        # characters that the new set lacks.
        is_text = kind.name.endswith(("char", "text"))
        is_recoded = "BINARY" in words or "BYTE" in words or (is_text and not is_strict)
        return ColumnEdit(name, new, kind, sets_values=is_computed or is_recoded)
    has_default = any(word == "DEFAULT" and value != "NULL" for word, value in pairwise(words))
    return ColumnEdit(None, name, kind, sets_values=is_computed or has_default or not kind.nullable)


def _is_column(tokens: Tokens) -> bool:
    """Return whether the next tokens define a column, rather than an index, a constraint or a partition."""
    return tokens.peek() not in _NOT_COLUMNS and (tokens.peek(), tokens.peek(1)) not in _NOT_COLUMN_PAIRS


def _has_other_engine(words: list[str]) -> bool:
    """Return whether a table's options name an engine that may discard rows or get them elsewhere, like BLACKHOLE."""
    depth = 0
    outside = []
    for word in words:
        depth += (word == "(") - (word == ")")
        if not depth and word != "=":
            outside.append(word)
    engines = (name.strip("`'\"") for word, name in pairwise(outside) if word == "ENGINE")
    return not _STORING_ENGINES.issuperset(engines)
