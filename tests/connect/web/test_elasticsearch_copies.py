"""With `moldau.declarations=apply`, a new index is a copy of a captured table or an updating view."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any

import pytest
from msgspec import structs

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.cdc import schemas
from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.converters.types_header import CAPTURE_HEADER
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.web.elasticsearch import ElasticsearchSink
from moldau.serialization.changes.placeholder import PLACEHOLDER
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from moldau.serialization.repeated_records import CARRIER
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.connect.cdc.test_other_readers import SOURCE, TABLE, Table
from tests.connect.converters.captured import UNWRAP, encoded
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.fake_search import FakeSearch, SearchApi
from tests.support.apps.opensearch import OpenSearch
from tests.support.apps.web_server import Delivery
from tests.support.stored_topics import Sent, Topics

CAPTURED = (CAPTURE_HEADER, b"postgresql")
EMPTY = SnapshotMark(50, "t", SnapshotState.READ, carrier=True)


@pytest.fixture(scope="module", params=[FakeSearch, pytest.param(OpenSearch, marks=pytest.mark.prove)])
def search(request: pytest.FixtureRequest) -> Iterator[SearchApi]:
    with request.param() as running:
        yield running


class Index:
    """A new index, which a new task writes at each call of `write`."""

    def __init__(self, search: SearchApi) -> None:
        self.search = search
        self.name = f"i{uuid.uuid4().hex}"
        self.settings = {"connection.url": search.url, "index": self.name, "retry.backoff.ms": "1"}

    def write(
        self, records: Sequence[SinkRecord], settings: Mapping[str, str] = {}, *, follows: bool = True
    ) -> Delivery:
        sink = ElasticsearchSink("out", self.settings | dict(settings))
        sink.follows_declarations = follows
        numbered = [structs.replace(record, offset=offset) for offset, record in enumerate(records)]
        return Delivery(sink, tolerates=False).run(numbered)

    @property
    def rows(self) -> dict[str, Any]:
        documents = self.search.documents(self.name).items()
        return {key: {name: value for name, value in row.items() if name != "moldau"} for key, row in documents}


@pytest.fixture
def index(search: SearchApi) -> Index:
    return Index(search)


def change(op: str, key: int, mark: SnapshotMark | None = None, topic: str = "t", **row: Any) -> SinkRecord:
    value = {"op": op, "after": None if op == "d" else row, "source": {"connector": "postgresql"}, "ts_ms": 10}
    return SinkRecord(topic, 0, 0, json.dumps({"id": key}), value, 0, [CAPTURED, *([mark.header] if mark else [])])


def tombstone(key: int, *headers: tuple[str, bytes]) -> SinkRecord:
    return SinkRecord("t", 0, 0, json.dumps({"id": key}), None, 0, [CAPTURED, *headers])


def test_rows_are_replaced_and_deleted_and_keep_large_values_in_a_replay(index: Index) -> None:
    records = [change("c", key, n=0, text="long") for key in (1, 2, 3)]
    records += [change("u", 1, n=1, text=PLACEHOLDER), change("d", 2), tombstone(2), change("u", 3, n=1)]
    records += [change("u", 1, n=2, text=PLACEHOLDER)]
    for replayed in (records, records[3:], records):
        index.write(replayed)
        assert index.rows == {"1": {"n": 2, "text": "long"}, "3": {"n": 1}}


def test_a_key_of_several_columns_is_a_list(index: Index) -> None:
    index.write([structs.replace(change("c", 0, n=1), key=key) for key in ('{"a":1,"b":"x"}', {"a": 2, "b": "x"})])
    assert sorted(index.rows) == ['[1,"x"]', '[2,"x"]']


def test_a_truncate_removes_only_earlier_rows_of_its_topic_in_any_order(index: Index) -> None:
    later = structs.replace(EMPTY, carrier=False)
    index.write([change("c", 1, n=1), change("c", 9, topic="other", n=9)])
    index.write([tombstone(0, CARRIER, EMPTY.header)])
    assert list(index.rows) == ["9"]
    index.write([change("c", 2, later, n=2), tombstone(0, CARRIER, EMPTY.header)])
    index.write([change("c", 3, n=3)])  # from a partition that lags
    assert sorted(index.rows) == ["2", "9"]


@pytest.mark.parametrize(
    ("state", "routed", "keys"),
    [("last", False, ["2"]), ("reading", False, ["1", "2"]), ("kept", False, ["1", "2"]), ("last", True, ["1", "2"])],
)
def test_only_a_finished_snapshot_removes_the_rows_that_it_lacks(
    index: Index, state: str, routed: bool, keys: list[str]
) -> None:
    mark = SnapshotMark(50, "t", SnapshotState(state), routed=routed)
    index.write([change("c", 1, n=1), change("c", 2, n=2), change("r", 2, mark, n=2)])
    assert sorted(index.rows) == keys


def test_an_index_with_documents_keeps_their_form(index: Index) -> None:
    index.write([change("c", 1, n=1)], follows=False)
    index.write([change("c", 2, n=2, text=PLACEHOLDER), tombstone(0, CARRIER, EMPTY.header)])
    assert {key: row["after"] for key, row in index.rows.items()} == {'{"id": 1}': {"n": 1}, '{"id": 2}': {"n": 2}}


def test_an_index_with_flattened_rows_gets_no_further_field(index: Index) -> None:
    row = SinkRecord("t", 0, 0, 1, {"n": 1}, 0, [CAPTURED])
    index.write([row], follows=False)
    assert index.rows
    index.write([row])
    assert index.search.documents(index.name) == {"1": {"n": 1}}


def test_an_empty_index_becomes_a_copy_and_keeps_its_mapping(index: Index) -> None:
    mappings = {"_meta": {"owner": "me"}, "properties": {"n": {"type": "keyword"}}}
    index.search.call("PUT", f"/{index.name}", {"mappings": mappings})
    schema = Schema("struct", fields={"n": Schema("string"), "m": Schema("double")})
    index.write([SinkRecord("t", 0, 0, {"id": 1}, {"n": "a", "m": float("nan")}, 0, [CAPTURED], schema)])
    own = {"topic": "t", "snapshot": 0, "unfit": '{"m":"NaN"}'}
    assert index.search.documents(index.name) == {"1": {"n": "a", "m": None, "moldau": own}}
    assert index.search.types(index.name) == {"n": "keyword", "m": "double", "moldau": "object"}
    assert index.search.call("GET", f"/{index.name}/_mapping")[index.name]["mappings"]["_meta"]["owner"] == "me"


def test_stored_metadata_is_read(index: Index) -> None:
    own = {"properties": {"topic": {"type": "keyword"}, "snapshot": {"type": "long"}, "unfit": {"type": "text"}}}
    mappings = {"_meta": {"moldau": {"finished": {"t": 5}, "incomplete": 20}}, "properties": {"moldau": own}}
    index.search.call("PUT", f"/{index.name}", {"mappings": mappings})
    assert "may lack rows" in index.write([change("c", 1, n=1)]).sink.differences()
    assert index.write([change("r", 1, SnapshotMark(21, "t", SnapshotState.LAST), n=1)]).sink.differences() == ""


def test_an_index_that_is_deleted_under_a_task_is_a_copy_again(index: Index, monkeypatch: pytest.MonkeyPatch) -> None:
    put = ElasticsearchSink.put

    def put_and_delete(sink: ElasticsearchSink, records: Sequence[SinkRecord]) -> None:
        put(sink, records)
        index.search.call("DELETE", f"/{index.name}")

    with monkeypatch.context() as patch:
        patch.setattr(ElasticsearchSink, "put", put_and_delete)
        index.write([change("c", 1, n=1)])
    index.write([change("c", 2, n=2)])
    assert index.rows == {"1": {"n": 1}, "2": {"n": 2}}


def test_explicit_settings_win(search: SearchApi) -> None:
    records = [change("c", 1, n=1), change("d", 1), tombstone(1), tombstone(0, CARRIER, EMPTY.header)]
    kept, history = Index(search), Index(search)
    kept.write(records, {"behavior.on.null.values": "ignore"})
    assert kept.rows == {"1": {"n": 1}}
    history.write(records[:2], {"key.ignore": "true"})
    assert sorted(row["op"] for row in history.rows.values()) == ["c", "d"]


def test_a_plain_topic_is_no_copy(index: Index) -> None:
    index.write([SinkRecord("t", 0, 0, '{"id":1}', {"n": 1})])
    assert index.search.documents(index.name) == {'{"id":1}': {"n": 1}}


def test_a_large_value_that_a_key_change_lost_is_reported(index: Index) -> None:
    assert "REPLICA IDENTITY FULL" in index.write([change("c", 2, text=PLACEHOLDER)]).sink.differences()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Topics, ConnectRig]]:
    with ThreadedBroker() as broker:
        connection = Connection.build(broker.bootstrap_servers, "", "", {})
        yield Topics(broker.bootstrap_servers), ConnectRig(tmp_path_factory.mktemp("copies"), connection)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*grows without bound")
class TestInAWorker:
    def run(self, rig: ConnectRig, index: Index, topic: str, settings: Mapping[str, str] = {}) -> Any:
        given = {"name": index.name, "connector.class": "ElasticsearchSink", "topics": topic, "defaults": "0.7"}
        return rig.once(given | index.settings | dict(settings)).failure

    def test_a_captured_table_needs_no_settings(self, cluster: tuple[Topics, ConnectRig], search: SearchApi) -> None:
        topics, rig = cluster
        table = Table(settings={"topic.prefix": f"db{uuid.uuid4().hex}"})
        columns = [
            Column("id", schemas.INT32),
            Column("price", Schema("decimal", scale=2)),
            Column("at", Schema("int64", name="io.debezium.time.MicroTimestamp")),
            Column("text", schemas.STRING),
        ]
        events = TableEvents(table.connector, TABLE, columns, ["id"], SOURCE)
        price = Decimal("1.25")
        records = events.create([1, price, 1, "gone"], table.source)
        records[0].value["ts_ms"] -= 1
        records += table.history.truncated(events, table.source)
        records += events.create([2, price, 1, "long"], table.source) + events.create([3, price, 1, "a"], table.source)
        records += events.update(None, [2, price, 2, PLACEHOLDER], table.source)
        records += events.delete([3, price, 1, "a"], table.source)
        topic = topics.new(name=events.topic)
        for record in encoded(records, {}):
            topics.append(topic, [Sent(record.value, record.key, headers=dict(record.headers))])
        copy, flattened = Index(search), Index(search)
        assert self.run(rig, copy, topic) is None
        assert copy.rows == {"2": {"id": 2, "price": 1.25, "at": "1970-01-01T00:00:00.000002Z", "text": "long"}}
        assert search.types(copy.name) == {
            "id": "long",
            "price": "double",
            "at": "date",
            "text": "text",
            "moldau": "object",
        }
        assert self.run(rig, flattened, topic, UNWRAP) is None
        assert {key: row["text"] for key, row in flattened.rows.items()} == {"2": "long"}

    @pytest.mark.parametrize(
        ("router", "suffix", "key"),
        [
            ({"type": "RegexRouter", "regex": "(.*)", "replacement": "$1-all"}, "all", "1"),
            ({"type": "TimestampRouter", "timestamp.format": "yyyy"}, "1970", '{"id": 1}'),
        ],
    )
    def test_only_a_fixed_route_leads_to_a_copy(
        self, cluster: tuple[Topics, ConnectRig], index: Index, router: dict[str, str], suffix: str, key: str
    ) -> None:
        topics, rig = cluster
        record = change("c", 1, n=1)
        topic = topics.new([Sent(record.value, record.key, timestamp=1, headers=dict(record.headers))])
        settings = {f"transforms.route.{name}": value for name, value in router.items()}
        assert self.run(rig, index, topic, settings | {"transforms": "route", "index": "${topic}"}) is None
        assert list(index.search.documents(f"{topic}-{suffix}")) == [key]

    def test_a_view_loses_its_deleted_rows(
        self, cluster: tuple[Topics, ConnectRig], index: Index, tmp_path: Any
    ) -> None:
        topics, rig = cluster
        app = App(index.name)
        sales = topics.new()
        app.sql(f"CREATE TABLE {sales} (item INT)")
        view = f"v{sales}"
        app.sql(f"CREATE MATERIALIZED VIEW {view} AS SELECT item, count(*) AS n FROM {sales} GROUP BY 1 HAVING n = 1")
        connection = Connection.build(topics.bootstrap, "", "", {"state.dir": str(tmp_path)})
        for items in ([1, 2], [1]):
            topics.append(sales, [{"item": item} for item in items])
            StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
        assert self.run(rig, index, view) is None
        assert index.search.documents(index.name) == {"2": {"item": 2, "n": 1}}

    def test_an_incomplete_topic_stops_a_copy(self, cluster: tuple[Topics, ConnectRig], search: SearchApi) -> None:
        topics, rig = cluster
        changes = [change("c", key, n=key) for key in range(4)]
        topic = topics.new(Sent(record.value, record.key, headers=dict(record.headers)) for record in changes)
        Admin(Connection.build(topics.bootstrap, "", "", {})).delete_records({(topic, 0): 3})
        copy = Index(search)
        assert "moldau connector snapshot" in str(self.run(rig, copy, topic))
        assert copy.rows == {}
        self.run(rig, copy, topic, {"moldau.incomplete.tables": "report"})
        assert list(copy.rows) == ["3"]
        assert "may lack rows" in copy.write(changes[3:]).sink.differences()
        assert self.run(rig, Index(search), topic, {"key.ignore": "true"}) is None
