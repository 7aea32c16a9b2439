"""The snapshots that `moldau connector snapshot` requests, on a table in memory."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from moldau.client.connect_rest import SnapshotPhase, SnapshotStatus
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.requested_snapshots import RequestedSnapshots, SnapshotRejected, find_table, stored_requests
from moldau.connect.records import Position
from moldau.core.base.errors import ConfigError
from tests.connect.cdc.test_table_rereads import TABLE, Capture

OWN_SELECT = {
    "snapshot.select.statement.overrides": "public.t",
    "snapshot.select.statement.overrides.public.t": "SELECT * FROM t WHERE id > 1",
}


def new_request(request_id: str, table: str = "t") -> SnapshotStatus:
    return SnapshotStatus(request_id, table, SnapshotPhase.REQUESTED)


class Requesting(Capture):
    def start(self, position: Position | None) -> None:
        super().start(position)
        self.connector.awaits_snapshot = self.incremental.is_queued  # type: ignore[method-assign]

    def request(self, table: str = "t", *, is_readable: bool = True) -> SnapshotStatus:
        def require_readable(_tables: list[TableId]) -> None:
            if not is_readable:
                raise ConfigError("grant SELECT")

        self.connector.snapshot_inbox["first"] = new_request("first", table)  # type: ignore[index]
        self.incremental.take_requests(self.tables, require_readable)
        return self.stored

    @property
    def stored(self) -> SnapshotStatus:
        [request] = stored_requests(self.incremental.position)
        return request


@pytest.mark.parametrize("settings", [{}, {"snapshot.mode": "no_data"}, {"moldau.reread.enabled": "false"}])
def test_a_request_gets_a_complete_snapshot_across_restarts(settings: Mapping[str, str]) -> None:
    capture = Requesting([1, 2, 3], settings)
    assert capture.request().state is SnapshotPhase.QUEUED
    capture.restart()
    capture.batch()
    assert (capture.stored.state, capture.stored.rows) == (SnapshotPhase.READING, 2)
    capture.restart()
    assert capture.finish() == [("r", 1, "reading", 0), ("r", 2, "reading", 0), ("r", 3, "last", 3)]
    assert (capture.stored.state, capture.stored.rows, capture.stored.message) == (SnapshotPhase.FINISHED, 3, "")
    assert all(name != "moldau.repeated" for record in capture.records for name, _ in record.headers)


def test_a_request_that_stays_in_the_inbox_is_carried_out_once() -> None:
    capture = Requesting([1])
    capture.request()
    capture.finish()
    capture.restart()
    assert capture.request().state is SnapshotPhase.FINISHED
    assert len(capture.finish()) == 1


def test_a_request_starts_an_unfinished_snapshot_again() -> None:
    capture = Requesting([1, 2, 3])
    capture.signal("execute-snapshot")
    capture.batch()
    capture.request()
    assert [key for _, key, *_ in capture.finish()] == [1, 2, 1, 2, 3]
    assert capture.stored.rows == 3


def test_a_stopped_snapshot_has_failed() -> None:
    capture = Requesting([1, 2, 3])
    capture.request()
    capture.batch()
    capture.signal("stop-snapshot")
    capture.batch()
    assert (capture.stored.state, "a signal has stopped" in capture.stored.message) == (SnapshotPhase.FAILED, True)


@pytest.mark.parametrize(
    ("settings", "has_key", "state", "text"),
    [
        ({"skipped.operations": "d"}, True, "queued", "keep the rows that were removed from public.t"),
        (OWN_SELECT, True, "queued", "your own SELECT"),
        ({"skipped.operations": "t"}, False, "failed", "no key"),
        ({"moldau.reread.enabled": "false"}, False, "failed", "no key"),
        (OWN_SELECT, False, "failed", "no key"),
        ({"snapshot.include.collection.list": "x"}, False, "failed", "snapshot.include.collection.list"),
    ],
)
def test_a_snapshot_that_cannot_be_complete_warns_or_is_rejected(
    settings: Mapping[str, str], has_key: bool, state: str, text: str
) -> None:
    capture = Requesting([1], settings, has_key=has_key)
    request = capture.request()
    assert (request.state, text in request.message) == (state, True)
    assert capture.incremental.is_queued(TABLE) == (state == "queued")


def test_an_unreadable_table_and_paused_snapshots_are_rejected() -> None:
    assert Requesting([1]).request(is_readable=False).message == "grant SELECT"
    capture = Requesting([1])
    capture.signal("pause-snapshot")
    assert "resume-snapshot" in capture.request().message


def test_a_connector_that_does_not_stream_rejects_requests() -> None:
    capture = Requesting([1], {"snapshot.mode": "initial_only"})
    capture.connector.snapshot_inbox["first"] = new_request("first")  # type: ignore[index]
    capture.batch()
    assert (capture.stored.state, "initial_only" in capture.stored.message) == (SnapshotPhase.FAILED, True)


def test_a_table_is_found_by_its_names_or_its_topic() -> None:
    tables = [TableId("a", "t"), TableId("b", "t"), TableId("b", "u")]
    assert [find_table(name, tables, "db.{}".format) for name in ("a.t", "db.b.t", "u")] == tables
    with pytest.raises(SnapshotRejected, match=r"choose one of a\.t, b\.t$"):
        find_table("t", tables, str)
    with pytest.raises(SnapshotRejected, match=r"are: a\.t, b\.t, b\.u\."):
        find_table(".*", tables, str)


def test_the_stored_requests_are_bounded_and_expire() -> None:
    now_s = 0.0
    inbox = {str(number): new_request(str(number)) for number in range(101)}
    requests = RequestedSnapshots(inbox, None, lambda: now_s)
    taken = requests.unchecked()
    assert len(taken) == 100
    for request in taken:
        requests.fail(request, "no")
        del inbox[request.id]
    assert [request.id for request in requests.unchecked()] == ["100"]
    assert len(stored_requests(requests.position)) == 100
    now_s = 600.0
    requests.settle(lambda _: False)
    assert [request.id for request in stored_requests(requests.position)] == ["100"]


def test_the_stored_form_is_read() -> None:
    sample = '[{"id":"a","table":"t","state":"reading","namespace":"public","rows":7,"message":"m","ended_ms":1}]'
    assert stored_requests({"moldau_requested_snapshots": sample}) == [
        SnapshotStatus("a", "t", SnapshotPhase.READING, False, "public", 7, "m", 1)
    ]
