"""Connectors continue at a promoted mirror, or stop until one command has repaired them."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from obstore.store import MemoryStore

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql.mysql_capture import settings_for
from tests.support.apps import s3_memory
from tests.support.apps.connect_cluster import CLUSTER, WorkerProcess
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.apps.connect_sites import Sites, two_sites
from tests.support.apps.connectors import Lines
from tests.support.apps.fake_search import FakeSearch
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.cli.in_process import run_with_files
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Capture = tuple[dict[str, str], Callable[[str], object]]  # a connector, and a function that runs SQL in its database
KEYED = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "n", "delete.enabled": "true"}


class Received(Lines):
    can_reread_input = False


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    with two_sites(tmp_path) as started:
        yield started


def sql_sink(directory: Path) -> dict[str, str]:
    url = f"jdbc:sqlite:{directory}/copy.db"
    return {
        "name": "db",
        "connector.class": "JdbcSink",
        "topics": "lines",
        "connection.url": url,
        "auto.create": "true",
    }


def numbers(directory: Path) -> list[int]:
    with closing(sqlite3.connect(directory / "copy.db")) as database:
        return [number for (number,) in database.execute("SELECT n FROM lines ORDER BY n")]


def write_numbers(rig: ConnectRig, *numbers: int, key: bytes | None = None) -> None:
    values = [b'{"n":%d}' % number for number in numbers]
    produce(rig.connection, "lines", [ProducerRecord(value, key=key or value) for value in values])


def run(rig: ConnectRig, *configs: dict[str, str]) -> None:
    for config in configs:
        assert rig.once(config).failure is None


def lose_written_records(sites: Sites, *sinks: dict[str, str], key: bytes | None = None) -> None:
    """Let the sinks write 1 to 4. The new site has only 1 and 2, and its groups have read only 1."""
    write_numbers(sites.old, 1, key=key)
    run(sites.old, *sinks)
    write_numbers(sites.old, 2, key=key)
    sites.fail_over()
    write_numbers(sites.old, 3, 4, key=key)
    run(sites.old, *sinks)


def test_sinks_continue_exactly_where_the_loss_began(sites: Sites, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
    s3 = {"name": "s3", "connector.class": "tests.support.apps.s3_memory:MemoryS3Sink", "topics": "lines"}
    sinks = sql_sink(tmp_path), {**s3_memory.SETTINGS, **s3}
    lose_written_records(sites, *sinks)
    write_numbers(sites.new, 101, 102, 103)
    for sink in sinks:
        assert f"`moldau connector repair {sink['name']}`" in str(sites.new.once(sink).failure)
        assert "continues lines-0 at offset 2" in sites.repair(sink)
        task = sites.new.once(sink)
        assert (task.failure, task.counts["unconfirmed_offsets"]) == (None, 0)
        assert "needs no repair" in sites.repair(sink)
    in_bucket = sorted(row["n"] for row in s3_memory.rows(s3_memory.objects(store)))
    assert numbers(tmp_path) == in_bucket == [1, 2, 3, 4, 101, 102, 103]


def test_a_copy_of_a_table_is_rebuilt_without_the_lost_rows(sites: Sites, tmp_path: Path) -> None:
    sink = sql_sink(tmp_path) | KEYED | {"key.converter": "JsonConverter", "key.converter.schemas.enable": "false"}
    lose_written_records(sites, sink)
    write_numbers(sites.new, 101)
    assert "`moldau connector repair db --rebuild`" in str(sites.new.once(sink).failure)
    with pytest.raises(ConfigError, match="Add --rebuild"):
        sites.repair(sink | {"pk.mode": "kafka", "pk.fields": "", "delete.enabled": "false"})
    assert "has emptied lines" in sites.repair(sink, "rebuild")
    run(sites.new, sink)

    with pytest.raises(ConfigError, match="may choose other tables"):
        sites.repair(sink | {"transforms": "day", "transforms.day.type": "TimestampRouter"}, "rebuild")
    Admin(sites.new.connection).delete_records({("lines", 0): 1})
    with pytest.raises(ConfigError, match="a rebuild would lose their rows"):
        sites.repair(sink, "rebuild")
    assert numbers(tmp_path) == [1, 2, 101]


def test_elasticsearch_tells_new_records_from_lost_ones(sites: Sites) -> None:
    with FakeSearch() as search:
        common = {"connector.class": "ElasticsearchSink", "topics": "lines", "connection.url": search.url}
        by_key = common | {"name": "keys", "index": "keys", "key.ignore": "false"}
        by_offset = common | {"name": "offsets", "index": "offsets", "key.ignore": "true"}
        lose_written_records(sites, by_key, by_offset, key=b"7")
        write_numbers(sites.new, 101, key=b"7")
        run(sites.new, by_key, by_offset)
        assert search.documents("keys") == {"7": {"n": 101}}
        assert sorted(document["n"] for document in search.documents("offsets").values()) == [1, 2, 3, 4, 101]


def test_connectors_wait_for_a_clean_promotion_and_then_continue(sites: Sites) -> None:
    source = sites.old.source()
    sink = sites.old.sink()
    sites.old.grow(2)
    run(sites.old, source)
    sites.mirror()
    for config in source, sink:
        assert "`moldau mirror promote`" in str(sites.new.once(config).failure)
    assert sites.new.once(sink | {"moldau.read.mirrored.topics": "true"}).records == 2
    sites.promote(force=False)
    sites.old.grow(1)
    assert [sites.new.once(config).records for config in (source, sink)] == [1, 1]


def test_a_forced_promotion_stops_only_sources_that_can_have_skipped_input(sites: Sites) -> None:
    reread, accepting, later = (sites.old.source(name=name) for name in ("reread", "accepting", "later"))
    received = sites.old.source(name="received") | {"connector.class": f"{__name__}:Received"}
    sites.old.grow(2)
    run(sites.old, reread, accepting, received)
    sites.fail_over()
    sites.old.grow(1)
    for source in reread, accepting:
        assert f"`moldau connector repair {source['name']}`" in str(sites.new.once(source).failure)
    tail = {"name": "reread", "connector.class": "FileStreamSource", "file": "x", "topic": "lines", "read.from": "end"}
    with pytest.raises(ConfigError, match="would not read its existing input"):
        sites.repair(tail)
    sites.repair(reread)
    sites.repair(accepting, "accept-loss")
    assert [sites.new.once(source).records for source in (reread, accepting, received, later)] == [3, 1, 1, 3]
    run(sites.new, reread, later)
    assert sites.repair(reread) == "reread needs no repair"


@pytest.mark.external
@pytest.mark.parametrize("settings", [QUICK, CLUSTER], ids=["standalone", "cluster"])
def test_the_command_repairs_a_running_connector(sites: Sites, tmp_path: Path, settings: dict[str, str]) -> None:
    source = sites.old.source()
    in_file = [] if settings is CLUSTER else [source]
    sites.old.grow(2)
    with WorkerProcess(tmp_path, sites.old_address, settings, in_file) as worker:
        worker.await_ready()
        if not in_file:
            worker.put(source)
        wait_until(lambda: len(sites.old.values()) == 2)
    sites.mirror()
    with WorkerProcess(tmp_path, sites.new_address, settings, in_file) as worker:
        wait_until(lambda: "`moldau mirror promote`" in worker.log.read_text())
    sites.promote(force=True)
    with WorkerProcess(tmp_path, sites.new_address, settings, in_file) as worker:
        worker.await_states("lines", "RUNNING", "FAILED")
        assert worker("POST", "/connectors/lines/repair", {"mode": "other"})[0] == 400
        command = ["connector", "repair", "lines", "--yes", "--connect", f"http://{worker.address}"]
        assert "only a SQL sink" in run_with_files([*command, "--rebuild"], {})[2]
        assert "reads all its input again" in run_with_files(command, {})[2]
        wait_until(lambda: len(sites.new.values()) == 4)


@pytest.fixture(scope="module", params=["postgresql", "mariadb"])
def server(request: pytest.FixtureRequest) -> Iterator[PostgreSQL | MariaDB]:
    started = PostgreSQL(settings=SERVER_SETTINGS) if request.param == "postgresql" else MariaDB()
    yield started
    started.stop()


@pytest.fixture
def capture(server: PostgreSQL | MariaDB) -> Iterator[Capture]:
    if isinstance(server, MariaDB):
        server.emptied()
        yield {"name": "shop", "connector.class": "MariaDbConnector", **settings_for(server)}, server.execute
        return
    database = Database(server)
    with database.connection:
        yield {"name": "shop", "connector.class": "PostgresConnector", **database.settings}, database.run


def start_copy(sites: Sites, directory: Path, capture: Capture) -> dict[str, str]:
    """Copy a table with the rows 1 and 2 through the old site, and return the sink."""
    source, execute = capture
    sink = sql_sink(directory) | KEYED | {"topics.regex": r"db\..*\.items", "table.name.format": "lines"}
    del sink["topics"]
    execute("CREATE TABLE items (n int PRIMARY KEY)")
    execute("INSERT INTO items VALUES (1), (2)")
    run(sites.old, source, sink)
    return sink


@pytest.mark.external
def test_capture_continues_after_a_clean_promotion(sites: Sites, tmp_path: Path, capture: Capture) -> None:
    source, execute = capture
    sink = start_copy(sites, tmp_path, capture)
    sites.mirror()
    execute("INSERT INTO items VALUES (3)")
    assert "read-only copy" in str(sites.new.once(source).failure)
    sites.promote(force=False)
    assert [sites.new.once(config).records for config in (source, sink)] == [1, 1]
    assert numbers(tmp_path) == [1, 2, 3]


@pytest.mark.external
@pytest.mark.parametrize("mode", ["initial", "when_needed"])
def test_a_copy_equals_its_table_after_a_repair(sites: Sites, tmp_path: Path, capture: Capture, mode: str) -> None:
    source, execute = capture
    sink = start_copy(sites, tmp_path, capture)
    source["snapshot.mode"] = mode
    sites.fail_over()
    execute("INSERT INTO items VALUES (3), (4)")
    run(sites.old, source, sink)
    execute("DELETE FROM items WHERE n IN (1, 3)")
    execute("INSERT INTO items VALUES (5)")
    run(sites.old, source)
    if mode == "initial":
        assert "`moldau connector repair shop`" in str(sites.new.once(source).failure)
        if source["connector.class"] == "PostgresConnector":  # its slot is ahead, as it is after a restore
            sites.repair(source, "accept-loss")
            assert "cannot be read. Run `moldau connector repair shop`" in str(sites.new.once(source).failure)
        assert sites.repair(source) == "shop takes a new snapshot"
    run(sites.new, source)
    assert "`moldau connector repair db`" in str(sites.new.once(sink).failure)
    assert "--rebuild" not in sites.repair(sink)
    execute("INSERT INTO items VALUES (6)")
    assert sites.new.once(source).records == 1
    run(sites.new, sink)
    assert numbers(tmp_path) == [2, 4, 5, 6]
