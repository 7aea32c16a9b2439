"""Fixtures for queries over stored records."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau import sql
from moldau.testing import ThreadedBroker
from tests.support.stored_topics import Topics


@pytest.fixture(scope="module")
def topics() -> Iterator[Topics]:
    with ThreadedBroker() as broker:
        yield Topics(broker.bootstrap_servers)


@pytest.fixture(scope="module")
def database(topics: Topics) -> Iterator[sql.Database]:
    with sql.connect(topics.bootstrap) as database:
        yield database
