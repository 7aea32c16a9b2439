"""The statements in the binlog: what kind each is, and which tables it names. Their definitions are not parsed."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from moldau.connect.cdc.mysql.values.cells import inflated
from moldau.connect.cdc.mysql.values.charsets import Charsets
from moldau.connect.cdc.names import TableId

_TOKEN = re.compile(
    r"""\s+ | /\*M?!\d* | \*/ | /\*.*?\*/ | (?:--\s|\#)[^\n]*
      | (?P<token> `(?:[^`]|``)*` | "(?:[^"\\]|""|\\.)*" | '(?:[^'\\]|''|\\.)*' | [\w$\x80-\U0010ffff]+ | . )""",
    re.VERBOSE | re.DOTALL,
)
_MODIFIERS = frozenset({
    "OR", "REPLACE", "ONLINE", "OFFLINE", "IGNORE", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR",
    "LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK", "INTO",
})  # fmt: skip
_TOKENS_MAX = 20_000
_STATUS_BYTES = {0: 4, 1: 8, 3: 4}  # of the status variables that may come before the character set
_CHARSET, _CATALOG = 4, 6


class Query(NamedTuple):
    thread: int
    database: str
    text: str


def read_query(body: bytes, charsets: Charsets, *, is_load: bool, is_compressed: bool) -> Query:
    """A QUERY event: thread, duration, lengths, status variables, the default database, and the statement."""
    thread, _, name_bytes, _, status_bytes = struct.unpack_from("<IIBHH", body)
    at = 26 if is_load else 13
    status, name_at = body[at : at + status_bytes], at + status_bytes
    content = body[name_at + name_bytes + 1 :]
    content = inflated(content) if is_compressed else content
    charset = "utf8mb4" if content.isascii() else charsets.by_collation.get(_client_collation(status), "utf8mb4")
    is_utf8 = charset.startswith("utf8") or charset == "binary"
    text = content.decode(errors="replace") if is_utf8 else charsets.decoder(charset)(content)
    return Query(thread, body[name_at : name_at + name_bytes].decode(), text)


def _client_collation(status: bytes) -> int:
    at = 0
    while at < len(status) and (status[at] in _STATUS_BYTES or status[at] == _CATALOG):
        at += 1 + (_STATUS_BYTES.get(status[at]) or 1 + status[at + 1])
    return int.from_bytes(status[at + 1 : at + 3], "little") if status[at : at + 1] == bytes([_CHARSET]) else 0


class Statement(NamedTuple):
    """`kind` is CREATE, ALTER, DROP, TRUNCATE, DATABASE, DML, or else the first word.

    The tables of a DATABASE statement have no name. Those of an UPDATE or DELETE are all names that might be tables.
    """

    kind: str
    tables: tuple[TableId, ...] = ()
    rest: str = ""  # a savepoint's name, or XA's second word


def parse_statement(text: str, database: str) -> Statement:
    return _Parser(text, database).statement()


class _Parser:
    def __init__(self, text: str, database: str) -> None:
        self._database = database
        tokens: Iterator[str] = (found["token"] for found in _TOKEN.finditer(text) if found["token"])
        self._tokens = list(islice(tokens, _TOKENS_MAX))[::-1]

    def _peek(self) -> str:
        return self._tokens[-1].upper() if self._tokens else ""

    def _word(self) -> str:
        return self._tokens.pop().upper() if self._tokens else ""

    def _skip(self, *words: str) -> bool:
        """Skip those of the words that come, in this order."""
        before = len(self._tokens)
        for word in words:
            if self._peek() == word:
                self._tokens.pop()
        return len(self._tokens) < before

    def _skip_past(self, word: str) -> bool:
        while self._tokens:
            if self._word() == word:
                return True
        return False

    def _name(self) -> str:
        token = self._tokens.pop() if self._tokens else ""
        return token[1:-1].replace(token[0] * 2, token[0]) if token[:1] in ("`", '"') else token

    def _table(self) -> TableId:
        first = self._name()
        return TableId(first, self._name()) if self._skip(".") else TableId(self._database, first)

    def statement(self) -> Statement:
        verb = self._word()
        if verb == "SET" and self._skip("STATEMENT") and self._skip_past("FOR"):
            verb = self._word()
        if verb in ("SAVEPOINT", "ROLLBACK"):
            self._skip("WORK", "TO")
            return Statement(verb, rest=self._name().lower())
        if verb == "XA":
            return Statement(verb, rest=self._word())
        while self._peek() in _MODIFIERS:
            self._tokens.pop()
        if verb in ("INSERT", "REPLACE") or (verb == "LOAD" and self._skip_past("TABLE")):
            return Statement("DML", (self._table(),))
        if verb in ("UPDATE", "DELETE", "WITH"):
            return Statement("DML", self._changed_tables())
        if verb == "TRUNCATE":
            self._skip("TABLE")
            return Statement(verb, (self._table(),))
        return self._definition(verb) if verb in ("CREATE", "ALTER", "DROP", "RENAME") else Statement(verb)

    def _changed_tables(self) -> tuple[TableId, ...]:
        found = []
        self._skip("FROM")
        is_table = True
        while self._tokens and self._peek() not in ("SET", "WHERE"):
            if is_table:
                found.append(self._table())
            is_table = self._peek() not in ("SET", "WHERE") and self._word() in (",", "JOIN", "FROM", "USING", "UPDATE")
        return tuple(found)

    def _definition(self, verb: str) -> Statement:
        what = self._word()
        if what == "INDEX" and self._skip_past("ON"):
            return Statement("ALTER", (self._table(),))
        if self._skip("IF"):
            self._skip("NOT", "EXISTS")
        if what in ("DATABASE", "SCHEMA"):
            is_unnamed = self._peek() in ("DEFAULT", "CHARACTER", "CHARSET", "COLLATE")
            return Statement("DATABASE", (TableId(self._database if is_unnamed else self._name(), ""),))
        if what not in ("TABLE", "TABLES"):
            return Statement(verb)
        tables = [self._table()]
        if verb == "RENAME":
            tables = []
            while self._skip_past("TO"):
                tables.append(self._table())
            return Statement("ALTER", tuple(tables))
        while verb == "DROP" and self._skip(","):
            tables.append(self._table())
        while verb == "ALTER" and self._skip_past("RENAME"):
            if self._peek() not in ("COLUMN", "INDEX", "KEY"):
                self._skip("TO", "AS")
                tables = [self._table()]
        return Statement(verb, tuple(tables))
