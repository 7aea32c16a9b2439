"""Feature levels of one broker."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.features import SAFE_DOWNGRADE, UPGRADE, FeatureInfo, describe_features, update_features
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from tests.support.brokers.in_process import InProcessBroker


def test_a_disabled_feature_is_listed_with_level_zero(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, BrokerPool(Connection.build(f"127.0.0.1:{broker.port}", "")) as brokers:
        assert FeatureInfo("group.version", level=1, min_supported=0, max_supported=1) in describe_features(brokers)
        with pytest.raises(KafkaError, match="Can't downgrade"):
            update_features(brokers, {"group.version": 0}, UPGRADE, timeout_s=10)
        update_features(brokers, {"group.version": 0}, SAFE_DOWNGRADE, timeout_s=10)
        assert FeatureInfo("group.version", level=0, min_supported=0, max_supported=1) in describe_features(brokers)
