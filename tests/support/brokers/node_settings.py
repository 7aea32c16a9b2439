"""Builds the configuration of a broker that runs in the test's process."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.defaults import SETTING, Part, chosen_set, supplied_settings
from moldau.core.config.node_config import NodeConfig, parse_node_config


def node_config(settings: Mapping[str, str]) -> NodeConfig:
    """Parse a broker's settings on top of the test's set of defaults, as `moldau serve` does."""
    supplied = supplied_settings(chosen_set(settings.get(SETTING)), Part.BROKER, settings)
    return parse_node_config({**supplied, **settings})
