"""`latest('topic')`."""

from __future__ import annotations

import json
from datetime import date, datetime
from decimal import Decimal

import pytest

from tests.support.stored_topics import Sent

pytestmark = pytest.mark.slow


def test_each_key_has_its_newest_record_unless_it_is_deleted(topics, database) -> None:
    retraction = {"moldau.retraction": "true"}
    records = [
        Sent({"n": "old"}, "clock", timestamp=9),
        Sent({"n": 1}, "clock", timestamp=1),
        Sent({"n": 0}, "moved", 0, 1),
        Sent({"n": 2}, "moved", 1, 2),
        Sent({"n": 0}, "deleted"),
        Sent(None, "deleted"),
        Sent({"n": 0}, "broken"),
        Sent(b"{", "broken"),
        Sent({"n": 0}, "retracted"),
        Sent({"n": 0}, "retracted", headers=retraction),
        Sent({"n": 0}, "revised"),
        Sent({"n": 3}, "revised"),
        Sent({"n": 0}, "revised", headers=retraction),
        Sent({"n": 0}),
    ]
    topic = topics.new(records, 2)
    result = database.query("SELECT _key, n FROM latest(?) ORDER BY n", [topic])
    assert result.rows() == [("clock", 1), ("moved", 2), ("revised", 3)]
    assert result.unreadable == {topic: 1}
    assert "without a key: 1" in result.warnings[1]
    assert database.query(f"SELECT _key FROM latest('{topic}') WHERE _offset = 0").rows() == [("moved",)]
    assert "corrections of earlier results" in str(database.query(f'FROM "{topic}"').warnings)


def test_a_part_of_a_topic_has_its_newest_records_whatever_the_order_of_the_keys(topics, database) -> None:
    topic = topics.new([Sent({"n": 1}, key) for key in "abcdefgh" + "hgfedcba"])
    result = database.query(f"SELECT _key, _offset FROM latest('{topic}') WHERE _offset >= 13 ORDER BY _key")
    assert result.rows() == [("a", 15), ("b", 14), ("c", 13)]


def test_a_table_keeps_its_columns_when_all_rows_are_deleted(topics, database) -> None:
    topic = topics.new([Sent({"n": 1}, "a"), Sent(None, "a")])
    assert database.query(f"SELECT sum(n) FROM latest('{topic}')").rows() == [(None,)]
    assert database.query(f"FROM latest('{topics.new()}')").rows() == []


def test_a_captured_table_follows_deletes_and_truncates(topics, database) -> None:
    types = {
        "value": {
            "envelope": "x",
            "row": {"day": "date", "at": "MicroTimestamp?", "price": {"type": "decimal", "scale": 2}},
        }
    }

    def change(time_ms: int, operation: str, key: str | None, partition: int = 0) -> Sent:
        after = {"day": 1, "at": 0, "price": "BOI="} if operation == "c" else None
        value = {"after": after, "op": operation, "source": {"table": "t"}, "ts_ms": time_ms}
        return Sent(value, key, partition, headers={"moldau.types": json.dumps(types)})

    changes = [(1, "c", "a", 1), (2, "t", None), (3, "c", "b"), (4, "c", "c"), (5, "d", "c")]
    topic = topics.new([change(*arguments) for arguments in changes], 2)
    result = database.query(f"SELECT _key, after.* FROM latest('{topic}')")
    assert (result.rows(), result.warnings) == ([("b", date(1970, 1, 2), datetime(1970, 1, 1), Decimal("12.50"))], [])


@pytest.mark.parametrize(("state", "keys"), [("reading", ["gone", "kept"]), ("last", ["kept"])])
def test_a_finished_snapshot_removes_the_rows_that_it_lacks(topics, database, state, keys) -> None:
    topic = topics.new([Sent({"n": 1}, key, timestamp=1) for key in ("gone", "kept")])
    mark = json.dumps({"id": 5, "topic": topic, "state": state, "rows": 1})
    topics.append(topic, [Sent({"n": 2}, "kept", headers={"moldau.snapshot": mark})])
    assert database.query(f"SELECT list(_key ORDER BY _key) FROM latest('{topic}')").rows() == [(keys,)]


def test_incomplete_captured_rows_have_a_warning_until_they_are_replaced(topics, database) -> None:
    renamed = {"moldau.renames": '[["old", "new", "1"]]'}
    topic = topics.new([Sent({"old": "x"}, "a"), Sent({"new": "__debezium_unavailable_value"}, "b", headers=renamed)])
    omitted, outdated = database.query(f"FROM latest('{topic}')").warnings
    assert "placeholder" in omitted
    assert "renamed" in outdated
    topics.append(topic, [Sent(None, "a"), Sent({"new": "y"}, "b", headers=renamed)])
    assert database.query(f"FROM latest('{topic}')").warnings == []


def test_the_json_value_null_deletes_a_key(topics, database) -> None:
    topic = topics.new([Sent({"n": 1}, "a"), Sent({"n": 2}, "b"), Sent(b"null", "a")])
    assert database.query(f"SELECT n FROM latest('{topic}')").rows() == [(2,)]


@pytest.mark.parametrize(("old", "new"), [(0, 1), (1, 0)])
def test_a_correction_in_another_partition_replaces_its_result(topics, database, old, new) -> None:
    revision = "moldau.revision"
    retraction = {revision: "1", "moldau.retraction": "true"}
    results = {
        "closed": [(old, 0, {"moldau.early": "true"}), (new, 1, {})],
        "revised": [(old, 0, {}), (new, 2, {revision: "1"})],
        "often": [(old, 0, {revision: "9"}), (new, 3, {revision: "10"})],
        "retracted": [(old, 0, {}), (new, 0, retraction)],
        "session": [(old, 0, {}), (new, 0, {"moldau.retraction": "true"})],
        "restored": [(old, 4, {}), (old, 4, retraction), (new, 4, {revision: "2"})],
        "invalid": [(old, 0, {revision: "x"}), (old, 0, {revision: "9" * 30}), (new, 5, {revision: "1"})],
    }
    records = [
        Sent({"n": n}, key, partition, 7, headers=headers) for key in results for partition, n, headers in results[key]
    ]
    topic = topics.new(records, 2)
    database.query(f'CREATE TABLE "{topic}" (k TEXT PRIMARY KEY, n INT)').rows()
    for table in (f"latest('{topic}')", f'"{topic}"'):
        assert database.query(f"SELECT list(n ORDER BY n) FROM {table}").rows() == [([1, 2, 3, 4, 5],)]


@pytest.mark.parametrize(("keys", "warnings"), [("aa", 1), ("ab", 0)])
def test_a_revision_that_replaces_another_window_has_a_warning(topics, database, keys, warnings) -> None:
    old, new = keys
    revision = Sent({"n": 3}, old, timestamp=1, headers={"moldau.revision": "1"})
    topic = topics.new([Sent({"n": 1}, old, timestamp=1), Sent({"n": 2}, new, timestamp=2), revision])
    assert str(database.query(f"FROM latest('{topic}')").warnings).count("replaces another result") == warnings


def test_latest_is_not_advised_for_corrections_without_keys(topics, database) -> None:
    topic = topics.new([Sent({"n": 1}), Sent({"n": 1}, headers={"moldau.retraction": "true"})])
    [warning] = database.query(f'FROM "{topic}"').warnings
    assert "updating = true" in warning
    assert f"latest('{topic}')" not in warning
