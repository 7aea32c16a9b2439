"""Masks reach the key, the headers and the former names of a captured table that has no table declaration."""

from __future__ import annotations

from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database
from tests.support.security.followed_masks import hidden_fields, mask_of
from tests.support.waiting import wait_until

TRANSFORMS = {
    "transforms": "unwrap,route",
    "transforms.unwrap.type": "ExtractNewRecordState",
    "transforms.route.type": "RegexRouter",
    "transforms.route.regex": r"db\.public\.(.*)",
    "transforms.route.replacement": "$1",
}


def test_masks_follow_the_columns_of_unwrapped_and_routed_tables(database: Database, rig: ConnectRig) -> None:
    database.run(
        "CREATE TABLE users (email text PRIMARY KEY, phone text)",
        "CREATE TABLE orders (id int PRIMARY KEY, email text)",
        "INSERT INTO users VALUES ('ann@example.com', '1')",
        "INSERT INTO orders VALUES (1, 'ann@example.com')",
    )
    with rig.worker() as worker:
        (task,) = worker.create(
            {"name": "db", "connector.class": CONNECTOR_CLASS, **database.settings, **TRANSFORMS}
        ).tasks
        wait_until(lambda: task.records >= 2)
        users = mask_of(rig.connection, "users", "email")
        assert users.key
        assert {"__debezium.oldkey", "__debezium.newkey", "moldau.values"} <= set(users.headers)

        database.run(
            "ALTER TABLE users RENAME phone TO mobile",
            "INSERT INTO users VALUES ('bob@example.com', '2'); INSERT INTO orders VALUES (2, 'bob@example.com')",
        )
        wait_until(lambda: task.records >= 4)
    assert hidden_fields(mask_of(rig.connection, "users", "mobile")) == {"mobile", "phone"}
    assert not mask_of(rig.connection, "orders", "email").key  # although one batch had both tables
