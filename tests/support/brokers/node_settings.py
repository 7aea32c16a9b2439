"""Builds the configuration of a broker that runs in the test's process."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.defaults import SETTING, chosen_set
from moldau.core.config.node_config import NodeConfig, parse_node_config


def node_config(settings: Mapping[str, str]) -> NodeConfig:
    """Parse a broker's settings with the test's set of defaults, as `moldau serve` does."""
    chosen = chosen_set(settings.get(SETTING))
    return parse_node_config({**settings, SETTING: chosen} if chosen else settings)
