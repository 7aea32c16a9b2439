"""Who leads, asked of a broker in this process."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.net.leader_cache import LeaderCache
from moldau.core.base.errors import ErrorCode, KafkaError
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.wire.topic_admin import make_topic


def test_leaders_are_found_and_a_missing_topic_is_reported(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "orders", 2)
        leaders = LeaderCache(Connection.build(address, ""))
        leaders.refresh(["orders"])
        found = leaders.of(("orders", 1))
        assert found is not None
        assert found.address == ("127.0.0.1", broker.port)
        assert leaders.of(("orders", 2)) is None
        assert leaders.partitions == {"orders": 2}
        link = leaders.link(found.address)
        assert leaders.link(found.address) is link
        leaders.drop(found.address)
        assert leaders.link(found.address) is not link
        leaders.close()
        with pytest.raises(KafkaError, match="topic gone: UNKNOWN_TOPIC_OR_PARTITION") as refused:
            leaders.refresh(["gone"])
        assert refused.value.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_a_closed_port_raises_unreachable() -> None:
    with refusing_port() as port, pytest.raises(Unreachable, match=str(port)):
        LeaderCache(Connection.build(f"127.0.0.1:{port}", "")).refresh(["orders"])
