"""A cluster with copies of a column, and one in which a tenant shares that column."""

from __future__ import annotations

import pytest

from moldau.client.admin.tenants import share_topic
from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.column_copies import create, create_contacts, create_shop
from tests.support.tenants import tenant_broker


@pytest.fixture(scope="package")
def shop(tmp_path_factory):
    with InProcessBroker(tmp_path_factory.mktemp("shop"), SMALL_INTERNAL_TOPICS) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        create_shop(connection)
        yield connection


@pytest.fixture(scope="package")
def site(tmp_path_factory):
    """Red shares `customers` with blue as `clients`. Each has a view `contacts` over it."""
    with tenant_broker(tmp_path_factory.mktemp("tenants"), plain=True) as started:
        create(started.root, "customers")
        create(started.connection("red/admin"), "customers")
        create_contacts(started.connection("red/admin"))
        share_topic(started.root, "red", "customers", "blue", "clients")
        create_contacts(started.connection("blue/admin"), "clients")
        yield started
