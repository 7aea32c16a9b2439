"""Reads and updates a cluster's feature levels, and lists its API versions. Rejections raise KafkaError."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from moldau.client.config import Connection
from moldau.client.errors import checked, raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)

UPGRADE = 1
SAFE_DOWNGRADE = 2
UNSAFE_DOWNGRADE = 3


@dataclass(frozen=True, slots=True)
class FeatureInfo:
    """A feature's finalized level (0 if disabled), and the range of levels supported by the responding broker."""

    name: str
    level: int
    min_supported: int
    max_supported: int


def describe_features(brokers: BrokerPool) -> list[FeatureInfo]:
    """Return all features that are supported or finalized, sorted by name."""
    response = checked(brokers.any.ask(ApiVersionsRequest("moldau", "1"), ApiVersionsResponse))
    levels = {feature.name: feature.max_version_level for feature in response.finalized_features}
    ranges = {feature.name: (feature.min_version, feature.max_version) for feature in response.supported_features}
    return [FeatureInfo(name, levels.get(name, 0), *ranges.get(name, (0, 0))) for name in sorted({*levels, *ranges})]


def update_features(
    brokers: BrokerPool, levels: Mapping[str, int], upgrade_type: int, *, timeout_s: float, validate_only: bool = False
) -> None:
    """Set the cluster's finalized feature levels."""
    updates = [FeatureUpdateKey(name, level, upgrade_type=upgrade_type) for name, level in levels.items()]
    request = UpdateFeaturesRequest(int(timeout_s * 1000), updates, validate_only)
    response = checked(brokers.any.ask(request, UpdateFeaturesResponse))
    for result in response.results:  # before version 2, each feature has its own result
        raise_for_error(result.error_code, result.error_message, resource=result.feature)


@dataclass(frozen=True, slots=True)
class ApiVersionRange:
    key: int
    name: str
    min_version: int
    max_version: int


def supported_apis(connection: Connection) -> list[ApiVersionRange]:
    """Return the APIs that the first responding broker supports, sorted by key."""
    from moldau.core.protocol.api_keys import APIS  # imports all messages, which would slow down every client's start

    with BrokerPool(connection) as brokers:
        versions = brokers.any.versions()
    return [
        ApiVersionRange(key, APIS[key].name if key in APIS else "", low, high)
        for key, (low, high) in sorted(versions.items())
    ]
