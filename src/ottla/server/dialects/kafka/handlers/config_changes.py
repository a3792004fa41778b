"""What AlterConfigs and IncrementalAlterConfigs share."""

from collections.abc import Callable, Sequence
from functools import partial

from ottla.acls import Operation
from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.codec import Message
from ottla.errors import ClusterAuthorizationFailed, KafkaError
from ottla.server.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.authorization import config_denial
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def alter(
    alterations: Sequence[ConfigAlteration],
    context: RequestContext,
    respond: Callable[[AlterConfigsResults], Message],
    *,
    validate_only: bool,
) -> Steps[Settled]:
    """Apply the authorized alterations. `respond` builds the response from one result per alteration."""
    denials = [_denial(one, context) for one in alterations]
    allowed = [one for one, denial in zip(alterations, denials, strict=True) if denial is None]
    try:
        change = context.broker.administration.alter_configs(allowed, validate_only=validate_only)
        errors = yield from durably(
            audit.audited(context, change, partial(audit.altered_configs, allowed), validate_only=validate_only)
        )
    except KafkaError as error:
        return respond([denial or error for denial in denials])
    results = iter(errors)
    return respond([denial or next(results) for denial in denials])


def error_message(error: KafkaError) -> str | None:
    return error.message if isinstance(error, ClusterAuthorizationFailed) else str(error)


def _denial(alteration: ConfigAlteration, context: RequestContext) -> KafkaError | None:
    if alteration.resource_type == ResourceType.BROKER_LOGGER and alteration.replaces:
        return None  # invalid for every principal
    error = config_denial(context, Operation.ALTER_CONFIGS, alteration.resource_type, alteration.name)
    if error is not None and alteration.resource_type in (ResourceType.BROKER, ResourceType.BROKER_LOGGER):
        error.message = None  # as in Kafka
    return error
