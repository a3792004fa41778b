"""AlterClientQuotas v0 and v1: set and remove quotas of users, client ids and IP addresses (KIP-546)."""

from functools import partial

from ottla.common.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasRequestEntryData,
    AlterClientQuotasResponse,
    AlterClientQuotasResponseEntryData,
    EntityData,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration, QuotaResults
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.responses import RequestContext, Settled, map_in_steps


def handle(request: AlterClientQuotasRequest, context: RequestContext) -> Steps[Settled]:
    alterations = yield from map_in_steps(request.entries, _alteration)
    try:
        change = context.broker.administration.alter_client_quotas(alterations, validate_only=request.validate_only)
        results = yield from durably(
            audit.audited(
                context, change, partial(audit.altered_quotas, alterations), validate_only=request.validate_only
            )
        )
    except KafkaError as error:
        return _response([(alteration.entity, error) for alteration in alterations])
    return _response(results)


def _alteration(entry: AlterClientQuotasRequestEntryData) -> QuotaAlteration:
    entity = {part.entity_type: part.entity_name for part in entry.entity}
    return QuotaAlteration(entity, [(op.key, None if op.remove else op.value) for op in entry.ops])


def _response(outcomes: QuotaResults) -> AlterClientQuotasResponse:
    response = AlterClientQuotasResponse()
    for entity, error in outcomes:
        response.entries.append(
            AlterClientQuotasResponseEntryData(
                error_code=0 if error is None else error.code,
                error_message=None if error is None else str(error),
                entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in sorted(entity.items())],
            )
        )
    return response
