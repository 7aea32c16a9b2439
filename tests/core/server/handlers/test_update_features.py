"""UpdateFeatures on the wire."""

from __future__ import annotations

import pytest

from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.support.wire.connection import Wire


@pytest.mark.parametrize("version", [0, 1, 2])
def test_the_current_level_is_accepted_and_an_invalid_update_fails_all(wire: Wire, version: int) -> None:
    same = FeatureUpdateKey("metadata.version", 30, version == 0)
    answer = wire.call(UpdateFeaturesRequest(feature_updates=[same]), UpdateFeaturesResponse, version)
    assert answer.error_code == 0
    assert [row.feature for row in answer.results] == ["metadata.version"][: version < 2]
    other = FeatureUpdateKey("metadata.version", 31)
    refused = wire.call(UpdateFeaturesRequest(feature_updates=[same, other]), UpdateFeaturesResponse, version)
    assert (refused.error_code, refused.results) == (95, [])
