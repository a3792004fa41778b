"""AlterConfigs v0 to v2: replace all settings of a resource. Old clients still send it."""

from collections.abc import Sequence
from functools import partial

from ottla.common.config.alter import ConfigOperation
from ottla.common.protocol.messages.alter_configs import (
    AlterConfigsRequest,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.alter_configs import ConfigAlteration
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.config_changes import alter, error_message
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: AlterConfigsRequest, context: RequestContext) -> Steps[Settled]:
    alterations = [
        ConfigAlteration(
            resource.resource_type,
            resource.resource_name,
            [(config.name, ConfigOperation.SET, config.value) for config in resource.configs],
            replaces=True,
        )
        for resource in request.resources
    ]
    return alter(alterations, context, partial(_response, request), validate_only=request.validate_only)


def _response(request: AlterConfigsRequest, outcomes: Sequence[KafkaError | None]) -> AlterConfigsResponse:
    response = AlterConfigsResponse()
    for resource, error in zip(request.resources, outcomes, strict=True):
        row = AlterConfigsResourceResponse(
            error_message=None, resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        if error is not None:
            row.error_code = error.code
            row.error_message = error_message(error)
        response.responses.append(row)
    return response
