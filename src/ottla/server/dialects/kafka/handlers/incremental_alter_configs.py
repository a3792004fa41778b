"""IncrementalAlterConfigs v0 and v1: set, delete, append to and subtract from single settings (KIP-339)."""

from collections.abc import Sequence
from functools import partial

from ottla.common.protocol.messages.incremental_alter_configs import (
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.alter_configs import ConfigAlteration
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.config_changes import alter, error_message
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: IncrementalAlterConfigsRequest, context: RequestContext) -> Steps[Settled]:
    alterations = [
        ConfigAlteration(
            resource.resource_type,
            resource.resource_name,
            [(config.name, config.config_operation, config.value) for config in resource.configs],
        )
        for resource in request.resources
    ]
    return alter(alterations, context, partial(_response, request), validate_only=request.validate_only)


def _response(
    request: IncrementalAlterConfigsRequest, outcomes: Sequence[KafkaError | None]
) -> IncrementalAlterConfigsResponse:
    response = IncrementalAlterConfigsResponse()
    for resource, error in zip(request.resources, outcomes, strict=True):
        row = AlterConfigsResourceResponse(
            error_message=None, resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        if error is not None:
            row.error_code = error.code
            row.error_message = error_message(error)
        response.responses.append(row)
    return response
