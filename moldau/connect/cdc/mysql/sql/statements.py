"""Parses the statements in the binlog far enough to tell their kind and the tables that they name."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from moldau.connect.cdc.mysql.sql import ddl
from moldau.connect.cdc.mysql.sql.tokens import Tokens
from moldau.connect.cdc.mysql.values.cells import inflated
from moldau.connect.cdc.mysql.values.charsets import Charsets
from moldau.connect.cdc.names import TableId

_MODIFIERS = frozenset({
    "OR", "REPLACE", "ONLINE", "OFFLINE", "IGNORE", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR",
    "LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK", "INTO",
})  # fmt: skip
# The sizes of the status variables that may precede the character set in a QUERY event, by their code.
_STATUS_BYTES = {0: 4, 1: 8, 3: 4}
_SQL_MODE = 1
_CHARSET = 4
_CATALOG = 6
_STRICT = 3 << 21  # STRICT_TRANS_TABLES and STRICT_ALL_TABLES


class Query(NamedTuple):
    thread: int
    database: str
    text: str
    is_strict: bool


def read_query(body: bytes, charsets: Charsets, *, is_load: bool, is_compressed: bool) -> Query:
    """Decode a QUERY event.

    Its body has the thread, the duration, lengths, status variables, the default database, and the statement.
    """
    thread, _, name_bytes, _, status_bytes = struct.unpack_from("<IIBHH", body)
    at = 26 if is_load else 13
    status = body[at : at + status_bytes]
    name_at = at + status_bytes
    content = body[name_at + name_bytes + 1 :]
    content = inflated(content) if is_compressed else content
    collation = _status_number(status, _CHARSET, 2)
    charset = "utf8mb4" if content.isascii() else charsets.by_collation.get(collation, "utf8mb4")
    is_utf8 = charset.startswith("utf8") or charset == "binary"
    text = content.decode(errors="replace") if is_utf8 else charsets.decoder(charset)(content)
    is_strict = bool(_status_number(status, _SQL_MODE, 8) & _STRICT)
    return Query(thread, body[name_at : name_at + name_bytes].decode(), text, is_strict)


def _status_number(status: bytes, code: int, size: int) -> int:
    """Return the first `size` bytes of a QUERY event's status variable as a number, or 0 if it is missing."""
    at = 0
    while at < len(status) and status[at] != code and (status[at] in _STATUS_BYTES or status[at] == _CATALOG):
        at += 1 + (_STATUS_BYTES.get(status[at]) or 1 + status[at + 1])
    return int.from_bytes(status[at + 1 : at + 1 + size], "little") if status[at : at + 1] == bytes([code]) else 0


class Statement(NamedTuple):
    """A parsed statement. `kind` is CREATE, ALTER, DROP, TRUNCATE, DATABASE, DML, or else the first word.

    For a statement on a whole database, or a call of a stored function, `tables` has one entry: the database and an
    empty table name. For an UPDATE or DELETE, `tables` has every name that might be a table.
    """

    kind: str
    tables: tuple[TableId, ...] = ()
    rest: str = ""  # a savepoint's name, or XA's second word
    effects: Sequence[ddl.Effect] = ()


def parse_statement(text: str, database: str, *, is_strict: bool = True, folds_names: bool = False) -> Statement:
    """Parse a statement into its kind, its tables and its effects.

    `database` is the session's default database. `is_strict` says whether the session's sql_mode is strict.
    """
    tokens = Tokens.of(text, database, folds_names=folds_names)
    verb = tokens.word()
    if verb == "SET" and tokens.skip("STATEMENT") and tokens.skip_past("FOR"):
        verb = tokens.word()
    if verb in ("SAVEPOINT", "ROLLBACK"):
        tokens.skip("WORK", "TO")
        return Statement(verb, rest=tokens.name().lower())
    if verb == "XA":
        return Statement(verb, rest=tokens.word())
    modifiers = set()
    while tokens.peek() in _MODIFIERS:
        modifiers.add(tokens.word())
    if verb in ("INSERT", "REPLACE") or (verb == "LOAD" and tokens.skip_past("TABLE")):
        return Statement("DML", (tokens.table(),))
    if verb in ("UPDATE", "DELETE", "WITH"):
        return Statement("DML", _changed_tables(tokens))
    if verb == "SELECT":  # the server logs a SELECT when a stored function changes rows
        return Statement("DML", (TableId(tokens.table().namespace, ""),))
    if verb == "TRUNCATE":
        tokens.skip("TABLE")
        table = tokens.table()
        return Statement(verb, (table,), effects=[ddl.Truncated(table)])
    if verb == "REPAIR" and tokens.skip("TABLE", "TABLES"):  # a repair may delete damaged rows
        return Statement(verb, effects=[ddl.Altered(item.table(), cause="REPAIR TABLE") for item in tokens.items()])
    if verb in ("CREATE", "ALTER", "DROP", "RENAME"):
        return _definition(tokens, verb, modifiers, is_strict)
    return Statement(verb)


def _changed_tables(tokens: Tokens) -> tuple[TableId, ...]:
    """Return the names in an UPDATE or DELETE that may be tables, up to its SET or WHERE."""
    tables = []
    tokens.skip("FROM")
    is_table = True
    while tokens and tokens.peek() not in ("SET", "WHERE"):
        if is_table:
            tables.append(tokens.table())
        is_table = tokens.peek() not in ("SET", "WHERE") and tokens.word() in (",", "JOIN", "FROM", "USING", "UPDATE")
    return tuple(tables)


def _definition(tokens: Tokens, verb: str, modifiers: set[str], is_strict: bool) -> Statement:
    """Parse the rest of a CREATE, ALTER, DROP or RENAME statement."""
    what = tokens.word()
    is_conditional = tokens.skip_condition()
    if what == "INDEX":
        cause = "DROP PRIMARY KEY" if tokens.name().upper() == "PRIMARY" else None
        tokens.skip_past("ON")
        table = tokens.table()
        return Statement("ALTER", (table,), effects=[ddl.Altered(table, cause=cause)])
    if what in ("DATABASE", "SCHEMA"):
        is_unnamed = tokens.peek() in ("DEFAULT", "CHARACTER", "CHARSET", "COLLATE")
        database = TableId(tokens.database if is_unnamed else tokens.stored_name(), "")
        is_dropped = verb == "DROP" or "REPLACE" in modifiers
        return Statement("DATABASE", (database,), effects=[ddl.Dropped(database)] if is_dropped else [])
    if (verb, what) == ("CREATE", "TEMPORARY") and tokens.skip("TABLE"):
        tokens.skip_condition()
        return Statement(what, effects=[ddl.Hidden(tokens.table())])
    if what not in ("TABLE", "TABLES"):
        return Statement(verb)
    effects: Sequence[ddl.Effect]
    if verb == "CREATE":
        effects = [ddl.created(tokens, replaces="REPLACE" in modifiers, is_conditional=is_conditional)]
    elif verb == "DROP":
        effects = [ddl.Dropped(item.table(), is_conditional) for item in tokens.items()]
    elif verb == "RENAME":
        effects = ddl.moved(tokens)
    else:
        effects = ddl.altered(tokens, ignores_errors="IGNORE" in modifiers, is_strict=is_strict)
    new_names = tuple(effect.to for effect in effects if isinstance(effect, ddl.Moved))
    tables = tuple(effect.table for effect in (effects if verb == "DROP" else effects[:1]))
    return Statement("ALTER" if verb == "RENAME" else verb, new_names or tables, effects=effects)
