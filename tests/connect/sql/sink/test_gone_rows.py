"""After a snapshot, a copy loses the rows that are gone from its source, and never any other."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any

import pytest
from msgspec import structs

from moldau.connect import Schema, SinkRecord
from moldau.connect.cdc import schemas
from moldau.connect.origins import Origins
from moldau.connect.records import TopicPartition
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.testing import MemoryGroup
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from moldau.serialization.repeated_records import REPEATED_ROW, REPEATED_TABLE
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.test_connector import MAKE, UPSERT, run
from tests.connect.sql.sink.test_debezium import APPLY, event
from tests.support.scale import seed_range

FIELDS = {"id": Schema("int32"), "note": Schema("string", optional=True)}
NOW_MS = 1_798_371_000_000


def change(op: str, key: int | None, note: str | None = None) -> SinkRecord:
    return structs.replace(event(op, key, FIELDS, note=note), timestamp=NOW_MS)


def rows(*keys: int) -> list[SinkRecord]:
    return [change("c", key) for key in keys]


def marked(record: SinkRecord, state: str, count: int = 0, *, number: int = 1, carrier: bool = False) -> SinkRecord:
    mark = SnapshotMark(NOW_MS + number, "t", SnapshotState(state), count, carrier)
    return structs.replace(record, headers=[mark.header])


def snapshot(*keys: int, number: int = 1) -> list[SinkRecord]:
    reads = [marked(change("r", key), "reading", number=number) for key in keys[:-1]]
    return [*reads, marked(change("r", keys[-1]), "last", len(keys), number=number)]


def in_partition(number: int, records: Iterable[SinkRecord]) -> list[SinkRecord]:
    return [structs.replace(record, partition=number) for record in records]


class Topics:
    """Records that a new instance of the sink applies in the given order."""

    def __init__(self, target: Target, settings: Mapping[str, str] | None = None, name: str = "c") -> None:
        self.target = target
        self.name = name
        self.settings = {"connection.url": target.url, **APPLY, **(settings or {})}
        self.origins = Origins()
        self.counts: Counter[str] = Counter()
        self.refused: list[SinkRecord] = []
        self._ends: Counter[TopicPartition] = Counter()

    def numbered(self, records: Iterable[SinkRecord]) -> list[SinkRecord]:
        numbered = []
        for record in records:
            numbered.append(structs.replace(record, offset=self._ends[record.origin]))
            self._ends[record.origin] += 1
        return numbered

    def sink(self) -> DebeziumSqlSink:
        sink = DebeziumSqlSink(self.name, self.settings)
        sink.origins = self.origins
        return sink

    def apply(self, *records: SinkRecord, batch: int = 500) -> list[int]:
        """Returns the keys in the table."""
        group = MemoryGroup(self.numbered(records))
        sink = self.sink()
        group.run(sink, batch=batch)
        self.counts += sink.counts
        self.refused += group.refused
        return [key for (key,) in self.target.sql("SELECT id FROM t ORDER BY id")]

    def reset(self) -> None:
        sink = self.sink()
        sink.start()
        sink.change_offsets(None)
        sink.stop()
        self._ends.clear()


def with_partitions(target: Target, count: int, settings: Mapping[str, str] | None = None) -> Topics:
    topics = Topics(target, settings)
    topics.origins = Origins(partition_count=lambda _: count)
    return topics


def key_tables(target: Target) -> list[str]:
    tables = "sqlite_master WHERE type = 'table'" if target.sqlite else "information_schema.tables"
    names = target.sql(f"SELECT {'name' if target.sqlite else 'table_name'} FROM {tables}")
    return [name for (name,) in names if name.startswith("moldau_connect_keys_")]


def test_rows_go_only_when_the_snapshot_is_complete_also_across_restarts(target: Target) -> None:
    topics = Topics(target)
    assert topics.apply(*rows(1, 2, 3, 4), marked(change("r", 1), "reading")) == [1, 2, 3, 4]
    assert topics.apply(marked(change("u", 3), "reading"), marked(change("c", 9), "reading")) == [1, 2, 3, 4, 9]
    assert key_tables(target)
    assert topics.apply(change("d", 9), marked(change("r", 5), "last", 4), marked(change("c", 6), "read", 4)) == [
        1,
        3,
        5,
        6,
    ]
    assert (topics.counts["removed_rows"], key_tables(target)) == (2, [])
    assert topics.apply(marked(change("c", 7), "read", 4)) == [1, 3, 5, 6, 7]


def test_the_other_sink_removes_rows_through_the_generic_dialect(generic: Target) -> None:
    assert run(generic, UPSERT | MAKE, Topics(generic).numbered([*rows(1, 2), *snapshot(2, 3)])).refused == []
    assert generic.sql("SELECT id FROM t ORDER BY id") == [(2,), (3,)]


def test_keys_of_any_type_are_recognized(target: Target) -> None:
    key_types = {"id": Schema("int32"), "name": Schema("string"), "at": schemas.MICRO_TIMESTAMP, "uuid": schemas.UUID}
    key_types |= {"price": Schema("decimal", scale=2), "raw": Schema("bytes"), "zoned": schemas.ZONED_TIMESTAMP}
    key_types |= {"day": schemas.DATE, "long": Schema("decimal", scale=0)}
    key: dict[str, Any] = {"id": 1, "at": 1_700_000_000_000_001, "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"}
    key |= {"price": Decimal("1.50"), "raw": b"\0\xff", "zoned": "2024-03-04T05:06:07.000001Z", "day": 19_000}
    key |= {"long": Decimal(10**15 - 1)}

    def named(op: str, name: str) -> SinkRecord:
        record = event(op, 1, key_types, **{field: key[field] for field in key if field != "id"}, name=name)
        return structs.replace(record, key={**key, "name": name}, key_schema=Schema("struct", fields=key_types))

    names = ["a", "A", "a ", "007", "7"]
    Topics(target).apply(
        *(named("c", name) for name in names), marked(named("r", "a"), "reading"), marked(named("r", "007"), "last", 2)
    )
    assert sorted(target.sql("SELECT name FROM t")) == [("007",), ("a",)]


@pytest.mark.parametrize("declared", ["longtext", "varchar(5000)"])
def test_a_key_may_be_longer_than_an_index_of_mysql(mariadb: Target, declared: str) -> None:
    mariadb.sql(f"CREATE TABLE t (id int, note {declared}, PRIMARY KEY (id, note(9))) CHARACTER SET utf8mb4")
    topics = Topics(mariadb, {"primary.key.fields": "id,note"})
    records = [change("c", 1, "a"), change("c", 2, "b"), marked(change("r", 2, "b"), "last", 1)]
    assert topics.apply(*(structs.replace(r, key=r.value["after"], key_schema=None) for r in records)) == [2]


@on_servers
def test_a_second_snapshot_replaces_an_unfinished_one(target: Target) -> None:
    first = snapshot(1, 2, 3)[:2]
    assert Topics(target).apply(*rows(1, 2, 3), *first, *snapshot(2, 4, number=2), batch=2) == [2, 4]
    assert key_tables(target) == []


def history(chance: random.Random, partitions: int) -> tuple[list[list[SinkRecord]], list[int]]:
    """The partitions of a table that changes, loses rows silently and is truncated; and its keys at the end."""
    logs: list[list[SinkRecord]] = [[] for _ in range(partitions)]
    live: set[int] = set()
    state: tuple[str, int, int] | None = None
    for number in range(1, 40):
        key = chance.randrange(1, 12)
        records = []
        if (choice := chance.random()) < 0.08:
            live = set()
            state = ("truncated", 0, number)
            records = [change("t", None)]
        elif choice < 0.2:
            live = {key for key in live if chance.random() < 0.5}
            state = ("read", len(live), number)
            carrier = [marked(change("d", 99), "read", number=number, carrier=True)]
            records = snapshot(*sorted(live), number=number) if live else carrier
        else:
            records = [change("d" if key in live else "c", key)]
            live ^= {key}
        for record in records:
            own = record if record.headers or state is None else marked(record, *state[:2], number=state[2])
            partition = chance.randrange(partitions) if own.key is None else own.key["id"] % partitions
            logs[partition] += in_partition(partition, [own])
    return logs, sorted(live)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("partition_orders", test=2, prove=300))
def test_the_copy_is_equal_in_whichever_order_partitions_are_read(sqlite: Target, seed: int) -> None:
    chance = random.Random(seed)
    logs, live = history(chance, 3)
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    records: list[SinkRecord] = []
    while logs := [log for log in logs if log]:
        log = chance.choice(logs)
        count = chance.randrange(1, 12)
        records += log[:count]
        del log[:count]
    assert with_partitions(sqlite, 3).apply(*records, batch=chance.choice([1, 7, 500])) == live


@pytest.mark.parametrize("kind", ["postgresql", pytest.param("mariadb", marks=pytest.mark.prove)])
def test_tasks_that_write_at_the_same_time_give_an_equal_copy(kind: str, request: pytest.FixtureRequest) -> None:
    target: Target = request.getfixturevalue(kind)
    logs, live = history(random.Random(5), 3)
    target.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    topics = with_partitions(target, 3, {"flush.retry.delay.ms": "1", "flush.max.retries": "100"})
    groups = [MemoryGroup(topics.numbered(log)) for log in logs]
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda group: group.run(topics.sink(), batch=3), groups))
    assert topics.apply() == live


def test_a_truncate_keeps_later_rows_of_other_partitions(target: Target) -> None:
    later = in_partition(1, [change("c", 1), marked(change("c", 3), "truncated")])
    earlier = [change("c", 2), marked(change("t", None), "truncated")]
    assert with_partitions(target, 3).apply(*later, *earlier, *in_partition(2, rows(5)), batch=1) == [3]


def test_a_record_that_is_younger_than_the_snapshot_is_written_whatever_its_mark(sqlite: Target) -> None:
    younger = structs.replace(change("c", 5), partition=1, timestamp=NOW_MS + 60_000)
    rewound = marked(structs.replace(change("c", 6), partition=1, timestamp=NOW_MS + 60_000), "read", number=0)
    assert with_partitions(sqlite, 2).apply(*snapshot(1), younger, rewound, change("c", 2)) == [1, 2, 5, 6]


def test_an_unfinished_snapshot_is_stored_in_its_documented_form(sqlite: Target) -> None:
    topics = Topics(sqlite)
    topics.apply(*rows(1, 2, 3), snapshot(1, 2)[0])
    content = f'{{"id":{NOW_MS + 1},"phase":"noting","since_ms":{NOW_MS},"counted":1,"begun":[0],'
    content += '"keys":{"id":"INTEGER()"}}'
    digest = "2276fa19d67c65c81fb736c140939480de2c3345716de6d116858c2303f6ed88"
    assert sqlite.sql("SELECT * FROM moldau_connect_snapshots") == [(digest, f'{content[:-1]},"key_form":2355416723}}')]
    sqlite.sql(f"UPDATE moldau_connect_snapshots SET content = '{content}'")  # that field is optional
    assert sqlite.sql(f"SELECT k0 FROM moldau_connect_keys_{digest[:16]}_{NOW_MS + 1}") == [(1,)]
    writer = "SELECT partition, next_offset FROM moldau_connect_offsets WHERE topic = 'moldau:topic t'"
    assert sqlite.sql(writer) == [(2096693432, 2)]
    assert topics.apply(snapshot(1, 2)[1]) == [1, 2]


def test_an_empty_table_empties_its_copy_and_its_carrier_is_not_applied(sqlite: Target) -> None:
    carrier = marked(change("d", 1), "read", carrier=True)
    assert Topics(sqlite, {"delete.enabled": "false"}, "archive").apply(*rows(1, 2), carrier) == [1, 2]
    assert Topics(sqlite).apply(carrier) == []


def test_a_table_without_a_key_is_emptied_only_if_truncates_are_enabled(sqlite: Target) -> None:
    def keyless(*records: SinkRecord) -> Sequence[SinkRecord]:
        return [structs.replace(record, key=None, key_schema=None) for record in records]

    settings = {"insert.mode": "insert", "primary.key.mode": "none", "delete.enabled": "false"}
    again = keyless(marked(change("t", None), "read", carrier=True), repeated(marked(change("r", 2), "read")))
    assert Topics(sqlite, settings).apply(*keyless(*rows(1, 2)), *again) == [2]
    log = Topics(sqlite, settings | {"truncate.enabled": "false"}, "log")
    assert (log.apply(*again), log.counts["unfinished_removals"]) == ([2], 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "count"), [("truncated", 0), ("read", 0), pytest.param("read", 2, marks=pytest.mark.prove), ("last", 2)]
)
def test_a_sink_that_begins_after_the_start_of_a_snapshot_deletes_nothing(
    sqlite: Target, caplog: pytest.LogCaptureFixture, state: str, count: int
) -> None:
    topics = Topics(sqlite)
    topics.apply(*rows(1, 2))
    topics.reset()
    assert topics.apply(marked(change("c", 3), state, count)) == [1, 2, 3]
    assert "keeps the rows of t that may be gone" in caplog.text
    assert "run `moldau connector snapshot NAME TABLE`" in caplog.text
    assert topics.apply(*snapshot(2, 3, number=2)) == [2, 3]


def test_a_rejected_record_keeps_its_row(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, note varchar(9) CHECK (note <> 'bad'))")
    topics = Topics(target)
    assert topics.apply(*rows(1, 2, 3), marked(change("r", 1, "bad"), "reading"), snapshot(1, 2)[1]) == [1, 2, 3]
    assert (len(topics.refused), topics.counts["unfinished_removals"], key_tables(target)) == (1, 1, [])
    assert "skips a record of a snapshot in t" in caplog.text
    assert "only 1 of the snapshot's 2 records" in caplog.text


def test_the_wait_for_an_idle_partition_is_reported_and_bounded(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    topics = with_partitions(sqlite, 2, {"moldau.reread.wait.records": "1"})
    assert topics.apply(*rows(1), snapshot(2, 3)[1], marked(change("c", 4), "read", 2)) == [1, 3, 4]
    assert "it needs all 2 records of a snapshot, and has 1" in caplog.text
    assert key_tables(sqlite)
    topics.apply(marked(change("c", 5), "read", 2))
    assert (topics.counts["unfinished_removals"], key_tables(sqlite)) == (1, [])


def of_table(name: str, record: SinkRecord) -> SinkRecord:
    return structs.replace(record, value={**record.value, "source": {**record.value["source"], "table": name}})


@pytest.mark.slow
@pytest.mark.parametrize("other", ["topic", "table", "connector", "earlier release", "router"])
def test_a_table_with_other_writers_keeps_its_rows(
    sqlite: Target, caplog: pytest.LogCaptureFixture, other: str
) -> None:
    topics = Topics(sqlite, {} if other == "router" else {"table.name.format": "t"})
    topics.origins = Origins(route=lambda _: "t")
    from_u = structs.replace(change("c", 7), topic="u")
    if other == "connector":
        Topics(sqlite, topics.settings, "second").apply(from_u)
    elif other in ("topic", "table"):
        topics.apply(from_u if other == "topic" else of_table("other", change("c", 7)))
    else:
        topics.apply(change("c", 7))
        sqlite.sql("INSERT INTO moldau_connect_offsets VALUES ('c', 'u', 0, 1, NULL, NULL, NULL)")
    assert topics.apply(*rows(1), *snapshot(2)) == [1, 2, 7]
    assert topics.counts["unfinished_removals"] == 1
    assert "more than one" in caplog.text or "may also have rows of the topic u" in caplog.text


@on_servers
def test_the_statement_in_the_warning_forgets_a_former_writer(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    topics = Topics(target)
    assert topics.apply(of_table("former", change("c", 7)), *snapshot(2)) == [2, 7]
    target.sql(caplog.text.partition(" and run ")[2].splitlines()[0])
    assert topics.apply(*snapshot(2, number=2)) == [2]


def test_a_mark_that_a_program_passed_on_to_another_topic_deletes_nothing(sqlite: Target) -> None:
    records = [structs.replace(record, topic="totals") for record in (*rows(1), marked(change("c", 2), "read"))]
    assert Topics(sqlite, {"table.name.format": "t"}).apply(*records) == [1, 2]


@pytest.mark.parametrize(
    ("settings", "warnings"),
    [
        ({"moldau.reread.deletes": "false"}, 0),
        ({"delete.enabled": "false"}, 1),
        ({"delete.enabled": "false", "truncate.enabled": "false"}, 1),
    ],
)
def test_an_archive_keeps_its_rows(sqlite: Target, settings: Mapping[str, str], warnings: int) -> None:
    topics = Topics(sqlite, settings)
    assert topics.apply(*rows(1), *snapshot(2, 3), batch=1) == [1, 2, 3]
    assert topics.counts["unfinished_removals"] == warnings


def repeated(record: SinkRecord, header: tuple[str, bytes] = REPEATED_TABLE) -> SinkRecord:
    return structs.replace(record, headers=[*record.headers, header])


@pytest.mark.parametrize("enabled", ["true", "false"])
def test_a_sink_that_only_inserts_skips_repeated_rows(
    sqlite: Target, caplog: pytest.LogCaptureFixture, enabled: str
) -> None:
    topics = Topics(sqlite, {"insert.mode": "insert", "delete.enabled": enabled, "truncate.enabled": enabled})
    first, last = map(repeated, snapshot(1, 2))
    again = [repeated(change("r", 1), REPEATED_ROW), first, marked(change("c", 3), "reading"), last]
    assert topics.apply(*rows(1, 2), *again) == [1, 2, 3]
    assert (topics.refused, topics.counts["skipped_repeated_rows"]) == ([], 2)
    assert "to avoid storing them twice" in caplog.text


def test_a_stopped_snapshot_deletes_nothing(sqlite: Target) -> None:
    topics = Topics(sqlite)
    assert topics.apply(*rows(1), snapshot(2, 3)[0], marked(change("c", 4), "stopped")) == [1, 2, 4]
    assert (topics.counts["unfinished_removals"], key_tables(sqlite)) == (1, [])


def test_a_user_who_may_not_create_tables_gets_a_warning(postgresql: Target, caplog: pytest.LogCaptureFixture) -> None:
    Topics(postgresql).apply(*rows(1))
    postgresql.sql("GRANT ALL ON t, moldau_connect_offsets TO pg_write_all_data")
    postgresql.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT USAGE ON SCHEMA public TO pg_write_all_data")
    url = f"{postgresql.url}{'&' if '?' in postgresql.url else '?'}options=-c%20role%3Dpg_write_all_data"
    assert Topics(postgresql, {"connection.url": url}, "limited").apply(*snapshot(2)) == [1, 2]
    assert "let its user create tables" in caplog.text
