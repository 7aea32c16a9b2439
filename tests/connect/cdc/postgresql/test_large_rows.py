"""A large row reaches its topic, or is reported until its table is read again. The other tables go on."""

from __future__ import annotations

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.views import task_view
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database

pytestmark = pytest.mark.external

LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 100000) n)"  # 3.2 MB
TABLES = "CREATE TABLE big (id int PRIMARY KEY, v text); CREATE TABLE small (id int PRIMARY KEY)"


def config_of(database: Database) -> dict[str, str]:
    return {"name": "db", "connector.class": CONNECTOR_CLASS, "defaults": "0.7", **database.settings}


def test_a_large_row_gets_room_in_a_new_topic(database: Database, rig: ConnectRig) -> None:
    database.run(TABLES, f"INSERT INTO big VALUES (1, {LARGE})")
    view = task_view(rig.once(config_of(database)))
    assert (view.errors, view.progress.has_gaps) == ([], False)
    assert [len(value) > 3_200_000 for value in rig.values("db.public.big")] == [True]
    assert Admin(rig.connection).has_topic("db.public.small")


def test_a_row_above_the_topics_own_limit_degrades_until_a_snapshot(database: Database, rig: ConnectRig) -> None:
    cluster = Admin(rig.connection)
    cluster.create_topic("db.public.big", 1, 1, {"max.message.bytes": "2000000"})
    config = config_of(database)
    database.run(TABLES)
    rig.once(config)
    database.run(f"INSERT INTO big VALUES (1, {LARGE}), (2, ''); INSERT INTO small VALUES (1)")
    for _ in range(2):
        view = task_view(rig.once(config))
        assert view.progress.has_gaps
        assert "`moldau connector snapshot db public.big`" in view.errors[0].message
    assert (len(rig.values("db.public.big")), len(rig.values("db.public.small"))) == (1, 1)
    view = task_view(rig.once(config | {"moldau.gaps.degrade": "false"}))
    assert view.errors
    assert not view.progress.has_gaps

    cluster.alter_topic("db.public.big", {"max.message.bytes": "4000000"}, [], validate_only=False)
    view = task_view(rig.once(config | {"snapshot.mode": "always"}))
    assert (view.errors, view.progress.has_gaps) == ([], False)
    assert max(map(len, rig.values("db.public.big"))) > 3_200_000
