"""One broker for what asks a cluster."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.config import Connection
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.in_process import InProcessBroker


@pytest.fixture(scope="package")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    settings = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with InProcessBroker(tmp_path_factory.mktemp("declared"), settings) as broker:
        address = f"127.0.0.1:{broker.port}"
        yield Connection(address, {"bootstrap.servers": address, "log_level": "0"}, 30.0)
