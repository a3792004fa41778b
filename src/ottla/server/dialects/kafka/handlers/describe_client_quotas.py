"""DescribeClientQuotas v0 and v1: the quotas of matching users, client ids and IP addresses (KIP-546)."""

from collections.abc import Mapping

from ottla.common.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.client_quotas import QuotaEntity, QuotaFilter
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps


def handle(request: DescribeClientQuotasRequest, context: RequestContext) -> Steps[DescribeClientQuotasResponse]:
    filters = [QuotaFilter(part.entity_type, part.match_type, part.match) for part in request.components]
    try:
        found = context.broker.administration.client_quotas(filters, strict=request.strict)
    except KafkaError as error:
        return DescribeClientQuotasResponse(error_code=error.code, error_message=str(error), entries=None)
    return DescribeClientQuotasResponse(error_message="", entries=(yield from map_in_steps(found, _entry)))


def _entry(found: tuple[QuotaEntity, Mapping[str, float]]) -> EntryData:
    entity, quotas = found
    return EntryData(
        entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in sorted(entity)],
        values=[ValueData(key=key, value=value) for key, value in quotas.items()],
    )
