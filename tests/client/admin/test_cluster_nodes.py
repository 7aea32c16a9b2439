"""The nodes of a cluster as a broker tells of them. How they leave: tests/interop/cluster/test_growing_quorum.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.quorum import nodes, quorum, remove_voter
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, KafkaError
from tests.support.brokers.in_process import InProcessBroker


def test_a_single_node_is_its_own_broker_and_only_voter(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"node.id": "5"}) as running:
        connection = Connection.build(f"127.0.0.1:{running.port}", "")
        found = nodes(connection)
        assert (found.brokers, found.controllers.keys()) == ({5: ("127.0.0.1", running.port)}, {5})
        assert (found.away, found.listener, found.levels["kraft.version"]) == (frozenset(), "CONTROLLER", 1)
        (only,) = quorum(connection).replicas
        with pytest.raises(KafkaError) as refused:
            remove_voter(connection, 5, only.directory_id)
        assert refused.value.code == ErrorCode.VOTER_NOT_FOUND
