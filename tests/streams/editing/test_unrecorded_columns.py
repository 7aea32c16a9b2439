"""Release 0.6 did not record which columns of a captured table it stored, so an edit could leave NULL in older rows.

The sample is a broker of that release (af202eb6b). It has captured the rows `(1, 100, 'CZ')`, `(2, 200, 'CZ')` and
`(3, 400, 'DE')` of the table `orders (id, cents, country)`. These programs have run on it:

    unedited     always had both views
    small        has only the view of the revenue, which does not read `country`
    edited       got the view of the countries with `--rebuild`; that view wrongly has NULL for all three orders
    declared     was edited in the same way, but its table declares its columns
    redeclared   began like `small`, and ended like `declared`
"""

import json
from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.editing.manifest import decode_manifest
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from tests.streams.brokers import small_broker
from tests.support.apps.connect_cluster import committed_records
from tests.support.samples import KEEP_OFFSETS, KEEP_RECORDS, unpack_sample

pytestmark = [pytest.mark.slow, pytest.mark.old_defaults]

ORDERS = "shop.public.orders"
COLUMNS = "(id INTEGER PRIMARY KEY, cents INTEGER, country TEXT)"
WARNING = "its older rows may have NULL"
RIGHT = {"CZ": 2, "DE": 1}
# The sample has the fingerprints of this script, so it must not be edited.
SCRIPT = """
CREATE TABLE orders {columns} WITH (topic = 'shop.public.orders', changes = 'debezium');
CREATE MATERIALIZED VIEW {app}_revenue AS SELECT sum(cents) AS cents FROM orders;
CREATE MATERIALIZED VIEW {app}_countries AS SELECT country, count(*) AS n FROM orders GROUP BY country;
"""


@pytest.fixture
def connection(tmp_path):
    unpack_sample(Path(__file__).with_name("read_columns_af202eb6b.tar.xz"), tmp_path)
    with small_broker(tmp_path / "data", KEEP_OFFSETS | KEEP_RECORDS) as broker:
        yield Connection.build(f"{broker.host}:{broker.port}", "")


@pytest.fixture
def run(connection, tmp_path, caplog):
    """Return a function that runs a program with both views. It returns the countries, and whether it has warned."""

    def run_program(name, columns="", **options):
        app = App(name, bootstrap_servers=connection.bootstrap, settings={"state.dir": str(tmp_path / "state")})
        app.sql(SCRIPT.format(app=name, columns=columns))
        caplog.clear()
        app.run(http="", once=True, **options)
        latest = dict(committed_records(connection, f"{name}_countries"))
        return dict(json.loads(row).values() for row in latest.values() if row), WARNING in caplog.text

    return run_program


@pytest.mark.essential
def test_an_edited_program_starts_and_warns_until_it_is_rebuilt(run, caplog):
    assert run("edited") == ({None: 3}, True)
    assert run("edited") == ({None: 3}, True)
    assert "Repair the table and its views with `app.run(rebuild=True)`" in caplog.text
    assert run("edited", rebuild=True) == (RIGHT, False)
    assert run("edited") == (RIGHT, False)


@pytest.mark.parametrize(("name", "columns"), [("unedited", ""), ("declared", COLUMNS)])
def test_a_table_that_has_always_stored_its_columns_gets_no_warning(name, columns, run):
    assert run(name, columns) == (RIGHT, False)


def test_a_table_that_once_omitted_its_columns_gets_the_warning(run):
    assert run("redeclared", COLUMNS) == (RIGHT, True)


def test_a_program_warns_if_its_earlier_manifests_are_gone(run, connection):
    admin = Admin(connection)
    manifests = ManifestTopic("unedited", connection, admin)
    manifests.save(manifests.read(), is_vital=True)
    admin.alter_topic(manifests.name, {"cleanup.policy": "delete"}, (), validate_only=False)
    admin.delete_records({(manifests.name, 0): 1})
    assert run("unedited") == (RIGHT, True)


def test_an_edit_at_the_first_start_after_the_upgrade_reads_the_topic_again(run):
    assert run("small", rebuild=True) == (RIGHT, False)


def test_without_the_old_records_the_warning_lasts_until_the_state_is_accepted(run, connection):
    Admin(connection).delete_records({(ORDERS, 0): 1})
    assert run("edited", rebuild=True) == ({None: 3}, True)
    assert run("edited", keep_state=True) == ({None: 3}, True)
    assert run("edited") == ({None: 3}, False)


@pytest.mark.essential
def test_a_stored_list_of_unread_columns_is_read():
    rows = '[{"id": "id INTEGER", "country": "country VARCHAR"}]'
    stage = f'{{"topics": [], "rows": {rows}, "unread": ["country"]}}'
    manifest = decode_manifest(f'{{"stages": {{"t": {stage}}}, "lacking": {{"t": {{"*": false}}}}}}'.encode())
    assert (manifest.stages["t"].filled_fields, manifest.lacking) == ([{"id"}], {"t": {"*": False}})
