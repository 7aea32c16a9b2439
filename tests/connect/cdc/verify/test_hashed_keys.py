"""With strict masks, neither the records nor the offsets of a real capture have the values of a hashed key."""

from __future__ import annotations

import hashlib

import pytest

from moldau.connect.cdc.stored_state import unpack
from moldau.connect.destinations import Destinations
from moldau.core.base.errors import ConfigError

pytestmark = pytest.mark.external

HASH = {"column.mask.hash.v2.SHA-256.with.salt.x": ".*[.]t.email"}
STRICT = {"moldau.masks.strict": "true", "max.batch.size": "2", "incremental.snapshot.chunk.size": "2"}
TABLE = (
    "CREATE TABLE t (email varchar(64) PRIMARY KEY, n int)",
    "INSERT INTO t VALUES " + ", ".join(f"('secret{n}', {n})" for n in range(7)),
)


def hashed(number: int) -> str:
    return hashlib.sha256(f"xsecret{number}".encode()).hexdigest()


class Crash(Exception):
    """Ends a run between two batches."""


def watch_offsets(connector, monkeypatch, crash_after: int) -> list[object]:
    """Return a list that collects the offsets. The run crashes once, when the connector has that many records."""
    offsets = []
    poll = connector.poll
    crashes = [Crash]

    def watched_poll() -> bool:
        has_batch = poll()
        position = connector.position or {}
        states = ("moldau_snapshot", "moldau_incremental")
        offsets.append([position, *(unpack(position[name], object) for name in states if name in position)])
        if crashes and len(connector.records) >= crash_after:
            raise crashes.pop()
        return has_batch

    monkeypatch.setattr(connector, "poll", watched_poll)
    return offsets


def replayed(records) -> dict[str, int]:
    latest = {record.key["email"]: record.value and record.value["after"] for record in records}
    return {key: row["n"] for key, row in latest.items() if row}


def test_an_interrupted_snapshot_and_a_key_change_reveal_no_key(capture, monkeypatch):
    connector, catch_up, sql = capture
    sql(*TABLE)
    connector.settings |= HASH | STRICT
    offsets = watch_offsets(connector, monkeypatch, crash_after=1)
    with pytest.raises(Crash):
        catch_up()
    sql("UPDATE t SET n = n + 10", "UPDATE t SET email = 'secret9' WHERE n = 10")
    catch_up()
    assert replayed(connector.records) == {hashed(9): 10} | {hashed(n): n + 10 for n in range(1, 7)}
    assert "secret" not in str([connector.records, offsets])


def test_the_adoption_reads_the_table_again_with_hashed_keys(capture, monkeypatch, caplog):
    connector, catch_up, sql = capture
    monkeypatch.setattr(Destinations, "partition_counts", lambda _, topics: dict.fromkeys(topics, 1))
    sql(*TABLE)
    connector.settings |= HASH
    catch_up()
    assert "t.email of column.mask.hash.* is a part of the key" in caplog.text
    assert list(replayed(connector.records)) == [f"secret{n}" for n in range(7)]
    connector.settings |= STRICT
    offsets = watch_offsets(connector, monkeypatch, crash_after=10)
    sql("UPDATE t SET n = 10 WHERE n = 0")
    with pytest.raises(Crash):
        catch_up()
    catch_up()
    assert replayed(connector.records[7:]) == {hashed(n): n or 10 for n in range(7)}
    assert "secret" not in str([connector.records[7:], offsets])


def test_a_starred_column_that_is_chosen_as_the_key_stops_capture(capture):
    connector, catch_up, sql = capture
    sql("CREATE TABLE t (email varchar(64) NOT NULL, n int PRIMARY KEY)", TABLE[1])
    connector.settings |= STRICT | {"column.mask.with.3.chars": ".*[.]t.email"}
    catch_up()
    connector.settings["message.key.columns"] = ".*[.]t:email"
    sql("INSERT INTO t VALUES ('secret9', 9)")
    with pytest.raises(ConfigError, match="is a part of the key"):
        catch_up()
    assert "secret" not in str(connector.records)
