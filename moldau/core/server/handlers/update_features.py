"""UpdateFeatures v0-2: changes feature levels. v1: upgrade types, validate_only. v2: no per-feature results.

All features are updated or none; responds once the change is committed. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.metadata.features import FeatureUpdate, UpgradeType
from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

TYPES_SINCE = 1


@handles(UpdateFeaturesRequest)
def update_features(
    ctx: RequestContext, request: UpdateFeaturesRequest, version: int
) -> Pending[UpdateFeaturesResponse]:

    def decided(outcome: Refusal | bool) -> UpdateFeaturesResponse:
        if isinstance(outcome, Refusal):
            return UpdateFeaturesResponse(0, outcome.code, outcome.message)
        names = dict.fromkeys(update.feature for update in request.feature_updates)
        # Kafka also sends "NONE" as the message of a successful update.
        results = [UpdatableFeatureResult(name, ErrorCode.NONE, "NONE") for name in names]
        return UpdateFeaturesResponse(error_message=None, results=results)

    updates = [_update(update, version) for update in request.feature_updates]
    return ctx.controller.update_features(updates, validate_only=request.validate_only).map(decided)


def _update(asked: FeatureUpdateKey, version: int) -> FeatureUpdate:
    change = asked.upgrade_type
    if version < TYPES_SINCE and asked.allow_downgrade:
        change = UpgradeType.SAFE_DOWNGRADE
    return FeatureUpdate(asked.feature, asked.max_version_level, change)
