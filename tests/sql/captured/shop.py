"""A database whose tables are captured, and a reader with a cache."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau import sql
from tests.support.apps.connect_rig import ConnectRig

LIMITS = sql.Limits(view_cache_bytes=16 << 20, threads=1, is_locked=True)
LARGE_TEXT = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n)"
SNAPSHOT = """INSERT INTO signals (type, data) VALUES ('execute-snapshot', '{"data-collections": ["public.t"]}')"""


@dataclass
class Shop:
    rig: ConnectRig
    config: dict[str, str]
    run: Callable[..., Any]
    reader: sql.Database

    @property
    def prefix(self) -> str:
        return self.config["topic.prefix"]

    @property
    def topic(self) -> str:
        return f"{self.prefix}.public.t"

    def capture(self, *statements: str) -> None:
        """Run statements in the database, and then run the connector until it has caught up."""
        for statement in statements:
            self.run(statement)
        task = self.rig.once(self.config)
        assert not task.trace, task.trace

    def query(self, text: str, reader: sql.Database | None = None) -> sql.Result:
        """Run a query in which `shop` stands for the prefix."""
        return (reader or self.reader).query(text.replace("shop", self.prefix))

    def rows(self, text: str = "FROM shop.t ORDER BY 1", reader: sql.Database | None = None) -> list[tuple[Any, ...]]:
        return [tuple(row.values()) for row in self.query(text, reader).to_arrow().to_pylist()]

    def declared(self) -> list[str]:
        return sorted(table for schema, table in self.reader.captured_tables() if schema == self.prefix)
