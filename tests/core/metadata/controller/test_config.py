"""The controller's settings have Kafka's keys and defaults."""

from __future__ import annotations

from moldau.core.base.options import parse
from moldau.core.metadata.controller.config import ControllerConfig


def test_settings_are_read_by_kafkas_keys() -> None:
    config = parse(ControllerConfig, {"broker.session.timeout.ms": "500", "auto.leader.rebalance.enable": "false"})
    assert (config.session_timeout_ms, config.rebalances_leaders, config.rebalance_interval_s) == (500, False, 300)
