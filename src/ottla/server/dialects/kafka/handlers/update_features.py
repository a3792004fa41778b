"""UpdateFeatures v0 to v2: upgrade or downgrade feature levels atomically (KIP-584, KIP-778)."""

from ottla.common.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.features import KRAFT_VERSION, METADATA_VERSION
from ottla.server.broker.metadata.update_features import FeatureUpdate, UpgradeType
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka.responses import RequestContext, Settled

UPGRADE_TYPES_FROM_VERSION = 1


def handle(request: UpdateFeaturesRequest, context: RequestContext) -> Steps[Settled]:
    updates = [_update(requested, context.api_version) for requested in request.feature_updates]
    try:
        updated = yield from durably(
            context.broker.administration.update_features(updates, validate_only=request.validate_only)
        )
    except KafkaError as error:
        return _refusal(error)
    results = [
        UpdatableFeatureResult(feature=name, error_message="NONE")
        for name in updated
        if name not in (METADATA_VERSION, KRAFT_VERSION)  # which Kafka leaves out
    ]
    return UpdateFeaturesResponse(error_message=None, results=results)


def _update(requested: FeatureUpdateKey, version: int) -> FeatureUpdate:
    upgrade_type = requested.upgrade_type
    if version < UPGRADE_TYPES_FROM_VERSION:
        upgrade_type = UpgradeType.SAFE_DOWNGRADE if requested.allow_downgrade else UpgradeType.UPGRADE
    return FeatureUpdate(requested.feature, requested.max_version_level, upgrade_type)


def _refusal(error: KafkaError) -> UpdateFeaturesResponse:
    return UpdateFeaturesResponse(error_code=error.code, error_message=str(error))
