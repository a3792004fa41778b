"""PushTelemetry v0: client metrics are validated and discarded (KIP-714). Handled but not advertised."""

from ottla.common.protocol.messages.push_telemetry import PushTelemetryRequest, PushTelemetryResponse
from ottla.errors import KafkaError
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: PushTelemetryRequest, context: RequestContext) -> PushTelemetryResponse:
    broker = context.broker
    try:
        broker.telemetry.push(
            request.client_instance_id,
            request.subscription_id,
            is_terminating=request.terminating,
            compression=request.compression_type,
            size_bytes=len(request.metrics),
            max_bytes=broker.config.integer("telemetry.max.bytes"),
        )
    except KafkaError as error:
        return PushTelemetryResponse(error_code=error.code)
    return PushTelemetryResponse()
