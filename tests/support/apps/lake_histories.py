"""Copies a topic to an Iceberg table or to Parquet files, and runs the manual's queries on the copy."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import duckdb
import pytest
from obstore.store import MemoryStore

from moldau.connect.runtime.tasks import WorkerTask
from tests.support.apps import s3_memory
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.iceberg_lake import Lake

KINDS = ("iceberg", "parquet")
_MANUAL = Path(__file__).parents[3] / "docs/connect/lake-tables.md"
_PARQUET = {
    "connector.class": "tests.support.apps.s3_memory:MemoryS3Sink",
    "format.class": "ParquetFormat",
    **s3_memory.SETTINGS,
}


class History:
    """The copy of a topic. `lake` is None for Parquet files."""

    def __init__(self, folder: Path, lake: Lake | None) -> None:
        self._folder = folder
        self.lake = lake

    def copy(self, rig: ConnectRig, topic: str, settings: Mapping[str, str] = {}) -> Any:
        """Run the sink until it has all records, and return its failure."""
        return self.run(rig, topic, settings).failure

    def run(self, rig: ConnectRig, topic: str, settings: Mapping[str, str] = {}) -> WorkerTask:
        """Run the sink until it has all records, and return its task."""
        target = {"connector.class": "IcebergSink", **self.lake.settings} if self.lake else _PARQUET
        return rig.once({"name": self._folder.name, "topics": topic, "defaults": "0.7", **target, **settings})

    def query(self, sql: str) -> list[dict[str, Any]]:
        """Run a query on the table `history`."""
        with duckdb.connect(config={"threads": 1}) as database:
            if self.lake:
                database.register("history", self.lake.table.scan().to_arrow())
            else:
                for key, content in s3_memory.objects(s3_memory.MemoryS3Sink.store).items():
                    (self._folder / key.rpartition("/")[2]).write_bytes(content)
                database.read_parquet(f"{self._folder}/*.parquet", union_by_name=True).create_view("history")
            return list(database.sql(sql).to_arrow_table().to_pylist())

    def current_rows(self, title: str = "current_rows.sql") -> list[dict[str, Any]]:
        """Run the manual's query with this title, and return its rows in the order of their first column."""
        (sql,) = re.findall(rf'```sql title="{title}"\n(.*?)```', _MANUAL.read_text(), re.DOTALL)
        return self.query(f"SELECT * FROM ({sql}) ORDER BY 1")


@contextmanager
def history(kind: str, folder: Path) -> Iterator[History]:
    if kind == "iceberg":
        with Lake(folder) as lake:
            yield History(folder, lake)
        return
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(s3_memory.MemoryS3Sink, "store", MemoryStore())
        yield History(folder, None)
