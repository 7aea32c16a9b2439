"""Which settings the nodes of a cluster share, and how they are compared."""

from __future__ import annotations

from fnmatch import filter as matching

import pytest

from moldau.core.config.node_config import options
from moldau.core.config.shared_settings import OF_ONE_MACHINE, agreed, compare, differences, is_shared


@pytest.mark.parametrize("pattern", OF_ONE_MACHINE)
def test_each_pattern_matches_a_setting(pattern: str) -> None:
    assert matching(options(), pattern)


def test_settings_about_one_machine_are_not_shared() -> None:
    own = ["node.id", "advertised.listeners", "log.dirs", "broker.rack", "delegation.token.secret.key", "unknown"]
    assert not any(map(is_shared, own))
    assert all(map(is_shared, ["log.retention.hours", "default.replication.factor", "super.users", "ssl.client.auth"]))


def test_a_default_equals_the_same_value_in_a_file() -> None:
    compared = compare(
        {1: {"num.partitions": "1", "delete.topic.enable": "FALSE"}, 2: {"delete.topic.enable": "false"}}
    )
    assert agreed(compared) == {"num.partitions": "1", "delete.topic.enable": "false"}
    assert differences(compared) == {}


def test_a_setting_that_one_node_lacks_is_a_difference() -> None:
    compared = compare({1: {"log.retention.ms": "-1", "node.id": "1"}, 2: {"node.id": "2"}, 3: {}})
    assert agreed(compared) == {}
    assert differences(compared) == {"log.retention.ms": "log.retention.ms is -1 on node 1 but not set on node 2, 3"}
