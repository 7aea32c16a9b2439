"""A view's key follows docs/reference/sql/keys.md. Users' tables depend on it, so never edit a key here."""

import pytest

from moldau.client.config import Connection
from moldau.streams import App, TestDriver
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import decode_manifest
from moldau.streams.runtime.edits.stored_joins import with_joins_of, with_stored_joins

pytestmark = pytest.mark.filterwarnings("ignore:.*(is a cross product|grows without bound)")

TABLES = """
CREATE TABLE parcels (parcel INT PRIMARY KEY, in_van INT);
CREATE TABLE vans (van INT PRIMARY KEY, at_depot INT);
CREATE TABLE depots (depot INT PRIMARY KEY, town TEXT);
CREATE TABLE stops (stop_depot INT, stop_van INT, PRIMARY KEY (stop_depot, stop_van));
"""
LINKS = "WHERE in_van = van AND at_depot = depot"
CHAIN = f"FROM parcels, depots, vans {LINKS}"
STOPS = "FROM vans, depots, stops WHERE van = stop_van AND depot = stop_depot"


def app_of(query):
    app = App("post")
    app.sql(f"{TABLES} CREATE MATERIALIZED VIEW v AS {query}")
    return app


def with_order(plan, order):
    return with_stored_joins(plan, Connection.build("127.0.0.1:1", "", "", {"moldau.sql.join.order": order}))


@pytest.mark.parametrize(
    ("query", "linked", "written"),
    [
        (f"FROM depots, vans, parcels {LINKS}", "parcel", "parcel"),
        (CHAIN, "parcel", "parcel depot"),
        (f"FROM depots, parcels, vans {LINKS}", "parcel", "depot parcel"),
        (STOPS, "stop_depot stop_van", "van depot"),
        (
            "FROM parcels, vans WHERE (in_van = van AND van = 1) OR (in_van = van AND parcel = 1)",
            "parcel",
            "parcel van",
        ),
        ("FROM vans JOIN depots ON van = depot", "van", "van"),
        ("FROM vans RIGHT JOIN depots ON van = depot", "depot", "depot"),
        ("FROM vans LEFT JOIN parcels ON in_van = van", "van parcel", "van parcel"),
        ("FROM vans FULL JOIN parcels ON in_van = van", "", ""),
        ("FROM vans SEMI JOIN parcels ON in_van = van", "van", "van"),
        (f"SELECT van, town {CHAIN} GROUP BY town, van", "town van", "town van"),
        ("FROM vans QUALIFY row_number() OVER (PARTITION BY at_depot ORDER BY van) = 1", "at_depot", "at_depot"),
    ],
)
def test_the_key_follows_from_the_query_and_the_setting(query, linked, written):
    plan = app_of(query).plan()
    assert " ".join(with_order(plan, "linked").views[0].key) == linked
    assert " ".join(with_order(plan, "written").views[0].key) == written


@pytest.mark.parametrize(
    ("query", "parts"),
    [
        (f"SELECT van, depot {STOPS}", (("depot",), ("van",))),
        ("SELECT depot FROM vans LEFT JOIN depots ON van = depot", ((),)),
        (
            "SELECT van, depot FROM vans JOIN depots ON van = depot GROUP BY ROLLUP (van, depot)",
            ((), ("van",), ("depot",)),
        ),
    ],
)
def test_a_view_declares_the_columns_that_always_equal_its_key(query, parts):
    assert app_of(query).plan().views[0].key_parts == parts


def test_a_rebuild_and_an_edit_keep_the_key_of_the_written_order():
    running = app_of(CHAIN)
    of_version_0_4 = ProgramEditor(with_order(running.plan(), "written")).manifest
    assert with_joins_of(of_version_0_4, app_of(CHAIN).plan(), rebuilds_all=True).views[0].key == ("parcel", "depot")
    driver = TestDriver(running)
    driver.restart(running)
    for manifest in driver._manifest, decode_manifest(b'{"written_order":["v"]}'):
        edited = app_of(f"{CHAIN} AND town <> ''").plan()
        assert with_joins_of(manifest, edited, rebuilds_all=False).views[0].key == ("parcel", "depot")


def test_a_full_rebuild_reorders_a_query_whose_key_stays_the_same():
    def plan():
        app = app_of(f"SELECT town, count(*) AS n {CHAIN} GROUP BY town")
        app.sql("SELECT town FROM v", name="towns").to("towns")
        return app.plan()

    manifest = ProgramEditor(with_order(plan(), "written")).manifest
    assert ProgramEditor(with_joins_of(manifest, plan(), rebuilds_all=False)).manifest == manifest
    assert ProgramEditor(with_joins_of(manifest, plan(), rebuilds_all=True)).manifest == ProgramEditor(plan()).manifest
