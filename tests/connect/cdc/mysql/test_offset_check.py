"""An offset belongs to one history: restores, resets and failovers of real servers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.connect.cdc.mysql import capture as capture_module
from moldau.connect.cdc.mysql.offset_check import ServerHistory
from moldau.connect.cdc.mysql.offsets import GtidSet, stored_place
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.source import MariaDbSource
from moldau.connect.connector import StoredStop
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.mysql import MySQL
from tests.support.waiting import wait_until

ITEMS = "CREATE TABLE items (id INT PRIMARY KEY)"
WAY_ON = r"moldau connector repair NAME`, or set snapshot\.mode=when_needed"
A = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
B = "4e11fa47-71ca-11e1-9e33-c80aa9429562"
SERVERS: dict[str, Callable[[str], MariaDB]] = {
    "mariadb": lambda settings: MariaDB(settings=settings),
    "mysql-8.0": lambda settings: MySQL(settings=settings, version="8.0"),
    "mysql-8.4": lambda settings: MySQL(settings=settings, version="8.4"),
    "mysql-9": lambda settings: MySQL(settings=settings),
}
external = pytest.mark.external
prove = pytest.mark.prove


@pytest.fixture(
    scope="module",
    params=[pytest.param(kind, marks=external if kind in ("mariadb", "mysql-9") else prove) for kind in SERVERS],
)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def own_server(kind: str) -> Iterator[MariaDB]:
    server = SERVERS[kind]("")
    yield server
    server.stop()


@pytest.fixture(scope="module")
def second_server(kind: str) -> Iterator[MariaDB]:
    server = SERVERS[kind]("server_id = 2\nlog_slave_updates = ON")
    yield server
    server.stop()


@pytest.fixture
def capture(own_server: MariaDB) -> MySqlCapture:
    own_server.emptied()
    own_server.reset_binlog()
    own_server.execute(ITEMS)
    return MySqlCapture(own_server)


@pytest.fixture(params=["by_gtids", "by_file"])
def either_capture(capture: MySqlCapture, request: pytest.FixtureRequest) -> MySqlCapture:
    capture.settings["gtid.ignore.on.recovery"] = str(request.param == "by_file")
    return capture


class Replica:
    """`server` as a replica of `primary`, whose binlog must begin with the creation of `items`."""

    def __init__(self, server: MariaDB, primary: MariaDB) -> None:
        self.server = server
        self._primary = primary
        self._is_mysql = isinstance(server, MySQL)
        server.emptied()
        server.reset_binlog()
        if self._is_mysql:
            source = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, SOURCE_USER = 'root'"
            server.execute(f"CHANGE REPLICATION SOURCE TO {source}, SOURCE_AUTO_POSITION = 1")
        else:
            source = f"MASTER_HOST = '127.0.0.1', MASTER_PORT = {primary.port}, MASTER_USER = 'root'"
            server.execute("SET GLOBAL gtid_slave_pos = ''", f"CHANGE MASTER TO {source}, MASTER_USE_GTID = slave_pos")

    def catch_up(self) -> None:
        ((gtids,),) = self._primary.execute("SELECT @@gtid_executed" if self._is_mysql else "SELECT @@gtid_binlog_pos")
        wait = "WAIT_FOR_EXECUTED_GTID_SET" if self._is_mysql else "MASTER_GTID_WAIT"
        assert self.server.execute("START REPLICA", f"SELECT {wait}('{gtids}', 100)") == [(0,)]

    def promote(self) -> None:
        self.server.execute("STOP REPLICA", "RESET REPLICA ALL")


@pytest.fixture
def replica(capture: MySqlCapture, second_server: MariaDB) -> Iterator[Replica]:
    replica = Replica(second_server, capture.server)
    yield replica
    replica.promote()


def insert(server: MariaDB, *ids: int) -> None:
    """One transaction for each row."""
    server.execute("DO 0", *(f"INSERT INTO items VALUES ({number})" for number in ids))


def ids(changes: list[tuple[str, Any]]) -> list[str]:
    return [f"{op}{row['id']}" for op, row in changes]


def purge(server: MariaDB) -> None:
    """Rotate the binlog, and delete all older files."""
    server.execute("FLUSH BINARY LOGS")
    while len(logs := server.execute("SHOW BINARY LOGS")) > 1:  # a file is kept until its readers have left
        server.execute("FLUSH ENGINE LOGS", f"PURGE BINARY LOGS TO '{logs[-1][0]}'")


def assert_stops(capture: MySqlCapture) -> None:
    """It stops without a record; when_needed then reads the table and tells sinks to remove the other rows."""
    before = len(capture.records), capture.position
    with pytest.raises(StoredStop, match=WAY_ON):
        capture.run()
    assert (len(capture.records), capture.position) == before
    capture.settings["snapshot.mode"] = "when_needed"
    assert ids(capture.run()) == [f"r{number}" for (number,) in capture.sql("SELECT id FROM items ORDER BY id")]
    assert "moldau.snapshot" in dict(capture.records[-1].headers)
    capture.settings["snapshot.mode"] = "initial"
    insert(capture.server, 99)
    assert ids(capture.run()) == ["c99"]


@pytest.mark.parametrize(
    "new_rows", [pytest.param(1, marks=prove), 2, pytest.param(5, marks=prove)], ids=["shorter", "as_long", "longer"]
)
@pytest.mark.parametrize("is_streamed", [True, False], ids=["streamed", "in_snapshot"])
def test_a_reset_binlog_stops_it_however_far_it_has_grown(
    either_capture: MySqlCapture, new_rows: int, is_streamed: bool
) -> None:
    capture = either_capture
    if is_streamed:
        capture.run()
    insert(capture.server, 1, 2)
    capture.run(records=2)
    capture.sql("DROP TABLE items")
    capture.server.reset_binlog()
    capture.sql(ITEMS)
    insert(capture.server, *range(11, 11 + new_rows))
    assert_stops(capture)


def test_a_restored_server_stops_it_after_using_the_same_gtids_again(capture: MySqlCapture) -> None:
    backup = capture.server.back_up()
    capture.run()
    insert(capture.server, 1, 2)
    capture.run()
    position = capture.position
    capture.server.restore(backup)
    insert(capture.server, 11, 12, 13)
    for by_file in (False, True):
        capture.position, capture.settings["gtid.ignore.on.recovery"] = position, str(by_file)
        capture.sql("DELETE FROM items WHERE id = 99")
        assert_stops(capture)


@pytest.mark.external
def test_a_reset_stops_it_although_the_offsets_file_is_purged(capture: MySqlCapture) -> None:
    capture.run()
    insert(capture.server, 1, 2)
    capture.run()
    capture.sql("DROP TABLE items")
    capture.server.reset_binlog()
    capture.sql(ITEMS)
    insert(capture.server, 11)
    purge(capture.server)
    insert(capture.server, 12, 13)
    assert_stops(capture)


def test_a_reset_during_the_snapshot_stops_it_before_the_stream(capture: MySqlCapture) -> None:
    insert(capture.server, 1, 2)
    capture.settings["max.batch.size"] = "1"
    with capture.running():
        capture.poll_until(lambda: capture.records)
        capture.server.reset_binlog()
        insert(capture.server, *range(11, 17))
        with pytest.raises(StoredStop, match=WAY_ON):
            capture.poll_until(lambda: len(capture.records) > 2)


@pytest.mark.external
@pytest.mark.parametrize("new_rows", [0, 6])
def test_a_reset_beside_the_running_stream_is_noticed(
    either_capture: MySqlCapture, new_rows: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    capture = either_capture
    monkeypatch.setattr(capture_module, "_SERVER_CHECK_S", 0.0)
    capture.run()
    with capture.running():
        insert(capture.server, 1)
        capture.poll_until(lambda: capture.records)
        capture.server.reset_binlog()
        insert(capture.server, *range(11, 11 + new_rows))
        with pytest.raises((ConfigError, ConnectionError)):
            capture.poll_until(lambda: len(capture.records) > 1)
    assert_stops(capture)


@pytest.mark.external
def test_a_crash_a_rotation_and_a_purge_of_read_files_do_not_stop_it(capture: MySqlCapture) -> None:
    capture.run()
    insert(capture.server, 1)
    capture.run()
    capture.server.kill()
    capture.server.start()
    for number, by_file in ((2, True), (3, False)):
        capture.settings["gtid.ignore.on.recovery"] = str(by_file)
        insert(capture.server, number)
        with capture.running():
            newest = capture.sql("FLUSH BINARY LOGS", "SHOW BINARY LOGS")[-1][0]
            capture.poll_until(lambda newest=newest: capture.position and capture.position["file"] == newest)
        statements = ("FLUSH ENGINE LOGS", f"PURGE BINARY LOGS TO '{newest}'", "SHOW BINARY LOGS")
        wait_until(lambda statements=statements, newest=newest: capture.sql(*statements)[0][0] == newest)
    capture.run()
    purge(capture.server)  # also the offset's own file, which has no more transactions
    insert(capture.server, 4)
    capture.run()
    assert ids(capture.changes()) == ["c1", "c2", "c3", "c4"]


def test_an_offset_without_a_fingerprint_resumes_unless_the_log_is_shorter(either_capture: MySqlCapture) -> None:
    capture = either_capture
    for number in (1, 2):
        insert(capture.server, number)
        capture.run()
        assert capture.position is not None
        capture.position = {key: value for key, value in capture.position.items() if key != "moldau_fingerprint"}
    assert ids(capture.changes()) == ["r1", "c2"]
    capture.server.reset_binlog()
    assert_stops(capture)


def test_an_altered_offset_resumes_although_it_keeps_the_fingerprint(capture: MySqlCapture) -> None:
    capture.run()
    earlier = capture.position
    insert(capture.server, 1)
    capture.run()
    stale = capture.position
    assert earlier is not None
    assert stale is not None
    capture.sql("DROP TABLE items")
    capture.server.reset_binlog()
    capture.sql(ITEMS)
    insert(capture.server, 2)
    capture.position = {**stale, **{key: earlier[key] for key in ("file", "pos", "gtids")}}
    assert ids(capture.run()) == ["c2"]


@external
def test_a_reset_and_a_restore_stop_it_on_a_server_without_gtids() -> None:
    capture = MySqlCapture(MySQL(settings="gtid_mode = OFF"))
    try:
        for first in (1, 11):  # the two files may be of the same second
            capture.server.emptied()
            capture.server.reset_binlog()
            capture.sql(ITEMS)
            insert(capture.server, first, first + 1)
            if capture.position is None:
                capture.run()
        assert_stops(capture)
        backup = capture.server.back_up()
        capture.sql("DELETE FROM items WHERE id = 99")
        assert ids(capture.run()) == ["d99"]
        capture.server.restore(backup)
        capture.sql("DELETE FROM items")
        insert(capture.server, 21, 22)
        assert_stops(capture)
    finally:
        capture.server.stop()


def test_a_stored_fingerprint_is_read_whole() -> None:
    fingerprint = (
        '{"created_s":1798374000,"last":[1,"binlog.000002",385,"0-1-7",1798374060000000,77],"unlogged":"",'
        '"place_checksum":2705314416}'
    )
    position = {"file": "binlog.000002", "pos": 612, "gtids": "0-1-7", "moldau_fingerprint": fingerprint}
    settings = MariaDbSource("test", {"database.hostname": "db", "database.user": "capture", "topic.prefix": "db"})
    history = ServerHistory(settings, Server(settings), position)
    assert history.position(stored_place(position)) == {"moldau_fingerprint": fingerprint}


def move_to(capture: MySqlCapture, server: MariaDB) -> None:
    capture.server, capture.sql, capture.settings["database.port"] = server, server.execute, str(server.port)


@pytest.mark.external
def test_a_clean_failover_does_not_stop_it(capture: MySqlCapture, replica: Replica) -> None:
    capture.run()
    capture.sql("SET timestamp = 1700000000", "INSERT INTO items VALUES (1)")
    capture.run()
    insert(capture.server, 2)
    replica.catch_up()
    replica.promote()
    move_to(capture, replica.server)
    insert(capture.server, 3)
    assert ids(capture.run()) == ["c2", "c3"]
    insert(capture.server, 4)
    assert ids(capture.run()) == ["c4"]


@pytest.mark.external
def test_a_lagging_replica_is_awaited_and_stops_it_once_promoted(capture: MySqlCapture, replica: Replica) -> None:
    replica.catch_up()
    replica.server.execute("STOP REPLICA IO_THREAD")
    capture.run()
    insert(capture.server, 1)
    capture.run()
    move_to(capture, replica.server)
    if not isinstance(capture.server, MySQL):  # MariaDB counts a replica as running by its other thread
        capture.sql("STOP REPLICA", "CHANGE MASTER TO MASTER_DELAY = 1000", "START REPLICA")
    with pytest.raises(ConfigError, match="waits for this replica") as raised:
        capture.run()
    assert not isinstance(raised.value, StoredStop)
    capture.sql("STOP REPLICA", *([] if isinstance(capture.server, MySQL) else ["CHANGE MASTER TO MASTER_DELAY = 0"]))
    replica.promote()
    insert(capture.server, 11, 12, 13)
    assert_stops(capture)


@pytest.mark.external
def test_the_replica_of_a_reset_primary_stops_it(capture: MySqlCapture, replica: Replica) -> None:
    capture.run()
    capture.sql("SET timestamp = 1700000000", "INSERT INTO items VALUES (1)")
    capture.run()
    capture.sql("DROP TABLE items")
    capture.server.reset_binlog()
    capture.sql(ITEMS)
    insert(capture.server, 11, 12)
    replica.catch_up()
    replica.promote()
    move_to(capture, replica.server)
    assert_stops(capture)


@pytest.fixture
def unlogged_replica(kind: str, capture: MySqlCapture) -> Iterator[Replica]:
    server = SERVERS[kind]("server_id = 3\nlog_slave_updates = OFF")
    yield Replica(server, capture.server)
    server.stop()


@pytest.mark.external
def test_a_replica_that_logs_no_updates_stops_it(
    capture: MySqlCapture, unlogged_replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capture_module, "_SERVER_CHECK_S", 0.0)
    primary = capture.server
    replica = unlogged_replica
    move_to(capture, replica.server)
    replica.catch_up()
    with pytest.raises(ConfigError, match=r"Add log_(slave|replica)_updates=ON") as raised:
        capture.run()
    assert not isinstance(raised.value, StoredStop)
    for harmless in ({"snapshot.mode": "initial_only"}, {"replica.updates.required": "false"}):
        other = MySqlCapture(replica.server)
        other.settings |= harmless
        other.run()
    assert other.source.stop_scope != capture.source.stop_scope  # so that setting clears a stored stop

    capture.sql("STOP REPLICA")
    capture.run()
    with capture.running():  # it becomes a replica beside the stream
        capture.poll()
        replica.catch_up()
        with pytest.raises(StoredStop, match=rf"_updates=ON.*{WAY_ON}"):
            capture.poll_until(lambda: False)

    insert(primary, 1)  # it was one only while the connector was stopped
    replica.catch_up()
    replica.promote()
    with pytest.raises(ConfigError, match=WAY_ON):
        capture.run()


@pytest.mark.parametrize(
    ("ours", "executed", "last", "missing"),
    [
        (f"{A}:1-9", f"{A}:1-9,\n{B}:1-4", f"{A}:9", None),
        (f"{A}:1-9", f"{A}:1-7,{B}:1-40", None, f"{A}:8"),
        (f"{A}:1-9", f"{A}:1-5:7-9", f"{A}:9", f"{A}:6"),
        (f"{A}:1-9", f"{A}:5-9:tag:1", f"{A}:9", None),
        (f"{A}:1-9,{B}:1-2", f"{B}:1-2", f"{B}:2", None),
        (f"{A}:1-9,{B}:1-2", f"{B}:1-2", f"{A}:9", f"{A}:9"),
        (f"{A}:1-9", "", None, f"{A}:9"),
        ("0-1-7", "0-1-7,0-2-9,", "0-1-7", None),
        ("0-1-7", "0-1-5,0-2-9,0-1-5", None, "0-1-7"),
        ("0-1-7,5-1-2", "0-1-8", "0-1-7", None),
        ("0-1-7", ",", None, "0-1-7"),
    ],
)
def test_a_missing_gtid_is_found(ours: str, executed: str, last: str | None, missing: str | None) -> None:
    assert GtidSet(ours).missing_from(executed, last) == missing
