"""UpdateFeatures: levels that stay, rise, fall, or cannot be."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.conformance.asking import Ask, scenario

METADATA = "metadata.version"
LEVEL = 30
UPGRADE = 1
SAFE = 2
UNSAFE = 3


def update(ask: Ask, *wanted: tuple[str, int, int], version: int = 2, validate_only: bool = False) -> Any:
    updates = [FeatureUpdateKey(name, level, version == 0 and kind != UPGRADE, kind) for name, level, kind in wanted]
    return ask.call(UpdateFeaturesRequest(60_000, updates, validate_only), UpdateFeaturesResponse, version)


@scenario
def features_that_stay(ask: Ask) -> None:
    """A feature gets the level that it has: its row comes back before version 2 only."""
    for version in range(3):
        update(ask, (METADATA, LEVEL, UPGRADE), version=version)


@scenario
def features_that_stay_by_a_downgrade(ask: Ask) -> None:
    """A downgrade to the level of now is none, and allowed."""
    update(ask, (METADATA, LEVEL, SAFE))


@scenario
def features_of_none(ask: Ask) -> None:
    """Nothing is to be updated."""
    for version in range(3):
        update(ask, version=version)


@scenario
def features_nobody_knows(ask: Ask) -> None:
    """A level for a feature that does not exist: INVALID_UPDATE_VERSION of the whole."""
    for version in range(3):
        update(ask, ("nobodys.version", 1, UPGRADE), version=version)
    update(ask, ("", 1, UPGRADE))


@scenario
def features_nobody_knows_taken_away(ask: Ask) -> None:
    """A feature that does not exist cannot be taken away."""
    update(ask, ("nobodys.version", 0, UPGRADE))
    update(ask, ("nobodys.version", 0, SAFE))


@scenario
def features_beyond_what_is_supported(ask: Ask) -> None:
    """A level that no broker knows yet."""
    update(ask, (METADATA, 1000, UPGRADE))
    update(ask, (METADATA, 1000, UPGRADE), validate_only=True)


@scenario
def features_below_zero(ask: Ask) -> None:
    """No level is negative."""
    update(ask, (METADATA, -1, UPGRADE))


@scenario
def features_changed_in_an_unknown_way(ask: Ask) -> None:
    """An upgrade type that nobody knows."""
    update(ask, (METADATA, LEVEL, 9))


@scenario
def features_all_or_none(ask: Ask) -> None:
    """One that cannot be stops the others, and of one named twice the last counts."""
    update(ask, (METADATA, LEVEL, UPGRADE), ("nobodys.version", 1, UPGRADE), version=1)
    update(ask, (METADATA, 1000, UPGRADE), (METADATA, LEVEL, UPGRADE))


@scenario
def features_of_the_quorum(ask: Ask) -> None:
    """The quorum has a version of its own."""
    update(ask, ("kraft.version", 2, UPGRADE))


@scenario
def features_lowered(ask: Ask) -> None:
    """The metadata's format does not go back to one that would lose something."""
    update(ask, (METADATA, LEVEL - 1, UPGRADE))
    update(ask, (METADATA, LEVEL - 1, SAFE))
    update(ask, (METADATA, LEVEL - 1, UNSAFE))


@scenario
def features_only_validated(ask: Ask) -> None:
    """What could be is only validated."""
    for version in (1, 2):
        update(ask, (METADATA, LEVEL, UPGRADE), version=version, validate_only=True)
