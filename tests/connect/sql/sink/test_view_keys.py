"""The SQL sink copies a view if its primary key includes the view's key, as a key of version 0.4 does."""

from uuid import uuid4

import pytest

from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.connect_rig import ConnectRig
from tests.support.stored_topics import Sent, Topics

pytestmark = pytest.mark.slow

ROUTES = "SELECT parcel, depot, van FROM parcels, depots, vans WHERE in_van = van AND at_depot = depot"
SCRIPT = f"""
CREATE TABLE parcels (parcel INT PRIMARY KEY, in_van INT);
CREATE TABLE vans (van INT PRIMARY KEY, at_depot INT);
CREATE TABLE depots (depot INT PRIMARY KEY, town TEXT);
CREATE TABLE stops (d INT, v INT, PRIMARY KEY (d, v));
CREATE TABLE scans (parcel INT, place TEXT);
CREATE MATERIALIZED VIEW routes WITH (partitions = 3) AS {ROUTES};
CREATE MATERIALIZED VIEW named WITH (key_format = 'json') AS FROM routes;
CREATE MATERIALIZED VIEW mixed AS FROM routes;
CREATE MATERIALIZED VIEW tours AS SELECT van, depot FROM vans, depots, stops WHERE van = v AND depot = d;
CREATE MATERIALIZED VIEW places AS FROM scans;
"""
FIRST = {
    "parcels": [Sent({"in_van": 10}, parcel) for parcel in "123"],
    "vans": [Sent({"at_depot": 100}, "10"), Sent({"at_depot": 200}, "20")],
    "depots": [Sent({"town": "Brno"}, "100"), Sent({"town": "Linz"}, "200")],
    "stops": [Sent({}, "[100,10]"), Sent({}, "[100,20]")],
    "scans": [Sent({"place": "gate"}, "1")],
}
LATER = {"parcels": [Sent({"in_van": 20}, "1"), Sent(None, "2")], "stops": [Sent(None, "[100,10]")]}
LATER["mixed"] = [Sent({"parcel": 1, "depot": 100, "van": 10}, "[1,100]")]
ROWS = [(1, 200, 20), (3, 100, 10)]
SINK = {"connector.class": "JdbcSink", "insert.mode": "upsert", "pk.mode": "record_key", "delete.enabled": "true"}
JSON_KEYS = {"key.converter": "JsonConverter", "key.converter.schemas.enable": "false"}


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    """Run the program before and after some changes. Yield a function that copies a view, and returns any failure."""
    directory = tmp_path_factory.mktemp("keys")
    app = App("post")
    app.sql(SCRIPT)
    with ThreadedBroker() as broker:
        topics = Topics(broker.bootstrap_servers)
        connection = Connection.build(broker.bootstrap_servers, "", "", {"state.dir": str(directory)})
        for topic in FIRST:
            topics.new(name=topic)
        for changes in FIRST, LATER:
            for topic, records in changes.items():
                topics.append(topic, records)
            StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
        rig = ConnectRig(directory, Connection.build(broker.bootstrap_servers, "", "", {}))

        def copy(target, view, settings):
            sink = {"name": uuid4().hex, "connection.url": target.url, "topics": view, "auto.create": "true"}
            return rig.once(SINK | sink | settings).failure

        yield copy


@pytest.mark.parametrize("settings", [{"pk.fields": "depot,parcel"}, {}])
def test_a_further_column_of_the_primary_key_is_updated_and_rows_are_deleted(copy, target, settings):
    target.sql("CREATE TABLE routes (parcel int, depot int, van int, note text, PRIMARY KEY (depot, parcel))")
    target.sql("INSERT INTO routes VALUES (1, 100, 10, 'fragile')")
    assert copy(target, "routes", settings) is None
    assert target.sql("SELECT * FROM routes ORDER BY parcel") == [(1, 200, 20, "fragile"), (3, 100, 10, None)]


@pytest.mark.parametrize(("view", "settings"), [("routes", {"fields.whitelist": "van"}), ("named", JSON_KEYS)])
def test_a_new_table_gets_the_configured_primary_key(copy, sqlite, view, settings):
    assert copy(sqlite, view, settings | {"pk.fields": "parcel,depot"}) is None
    assert sqlite.sql(f"SELECT parcel, depot, van FROM {view} ORDER BY parcel") == ROWS
    assert sqlite.sql(f"SELECT name FROM pragma_table_info('{view}') WHERE pk ORDER BY pk") == [("parcel",), ("depot",)]


def test_columns_that_are_joined_to_the_key_can_replace_it_in_any_order(copy, sqlite):
    assert copy(sqlite, "tours", {"pk.fields": "van,depot"}) is None
    assert sqlite.sql("SELECT van, depot FROM tours") == [(20, 100)]


def test_a_topic_with_the_keys_of_both_versions_stops_the_sink(copy, sqlite):
    assert "mixes old and new keys" in str(copy(sqlite, "mixed", {"pk.fields": "parcel,depot"}))


def test_the_key_fills_its_own_column_after_a_transform_has_converted_it(copy, sqlite):
    settings = {"transforms": "r,c", "transforms.r.type": "ReplaceField$Value", "transforms.r.renames": "parcel:id"}
    settings |= {"transforms.c.type": "Cast$Value", "transforms.c.spec": "id:boolean", "pk.fields": "id"}
    assert copy(sqlite, "routes", settings) is None
    assert sqlite.sql("SELECT id, depot, van FROM routes ORDER BY id") == ROWS


def test_the_key_of_an_append_only_view_fills_a_column_that_is_null(copy, sqlite):
    sqlite.sql("CREATE TABLE places (parcel int PRIMARY KEY, place text)")
    assert copy(sqlite, "places", {"pk.fields": "parcel"}) is None
    assert sqlite.sql("SELECT * FROM places") == [(1, "gate")]
