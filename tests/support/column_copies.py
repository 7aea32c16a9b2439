"""Topics that declare where they have copies of the column `customers.email`, and masking rules for them."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.groups.group_admin import commit
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.origins.publisher import OriginPublisher
from moldau.client.views.captured_tables import ColumnRename, TableDeclaration
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.core.protocol.derivations import HEADER, KEY, VALUE, Derivation, computed_from, copy_of
from moldau.core.protocol.messages.describe_configs import VIEW_CONFIG
from moldau.serialization.masks.rules import MaskingRules, read

TABLE = "db.public.users"
RULES = '[[mask]]\ntopics = ["customers"]\nvalue = ["email"]\n'


def rules_in(directory: Path, text: str = RULES, *, follows: bool = False) -> MaskingRules:
    (directory / "masks.toml").write_text(text)
    return read(str(directory / "masks.toml")).following_origins(follows)


def create(connection: Connection, topic: str, origins: Iterable[Derivation] = (), declared: object = None) -> None:
    configs = {VIEW_CONFIG: msgspec.json.encode(declared).decode()} if declared else {}
    Admin(connection).create_topic(topic, 1, 1, configs)
    OriginPublisher(connection, "writer", lambda _: set(origins)).declare([topic])


def create_contacts(connection: Connection, source: str = "customers") -> None:
    """Create the view `contacts`, which has the column as `address`."""
    view = ViewDeclaration("shop", "contacts", "contacts", "", ViewKind.UPDATING, {"id": "INT", "address": "TEXT"})
    origins = [Derivation("contacts", "address", source, "email"), Derivation("contacts", "id", source, "id")]
    create(connection, "contacts", origins, view)


def create_shop(connection: Connection) -> None:
    """Create one place of each kind, and a captured table whose key column `email` was once `mail`."""
    create(connection, "customers")
    create_contacts(connection)
    create(connection, "countries", [Derivation("countries", "country", "customers", "country")])
    parts = ("domain", KEY, HEADER + "to")
    create(connection, "domains", [Derivation("domains", part, "contacts", "address") for part in parts])
    create(connection, "failed", copy_of("customers", "failed"))
    create(connection, "letters", [Derivation("letters", VALUE, "customers", "email")])
    create(connection, "shop-program-manifest")
    for topic in ("shop-a-changelog", "shop-a-repartition"):
        create(connection, topic, computed_from("customers", topic))
    renames = (ColumnRename("mail", "email", 0, "1"),)
    table = TableDeclaration("db", "public", "users", {"email": "TEXT", "age": "INT"}, ("email",), renames=renames)
    create(connection, TABLE, declared=table)
    with BrokerPool(connection) as brokers:
        commit(brokers, "connect-crm", {("contacts", 0): 0, ("countries", 0): 0})
        commit(brokers, "connect-atlas", {("countries", 0): 0})
