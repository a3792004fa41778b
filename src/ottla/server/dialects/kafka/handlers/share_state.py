"""Initialize, Read, Write and DeleteShareGroupState, and ReadShareGroupStateSummary: calls to the share coordinator."""

from typing import Any, Final

from ottla.common.protocol.apis import API
from ottla.common.protocol.share_state import add_entry, read_entry
from ottla.errors import KafkaError
from ottla.model import format_uuid
from ottla.server.broker.runtime.share_state import ShareKey, ShareState, StateCall, StateOperation
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.responses import RequestContext, Settled

_CHANGES: Final = {
    StateOperation.INITIALIZE: "share state initialized",
    StateOperation.WRITE: "share state written",
    StateOperation.DELETE: "share state deleted",
}


def handle(request: Any, context: RequestContext) -> Steps[Settled]:
    api_key = type(request).SCHEMA.key
    response = API[api_key].response()
    if not request.group_id or not all(topic.partitions for topic in request.topics):
        return response
    waits_for_load = not context.is_from_broker  # it would hold up that broker's later requests
    for topic in request.topics:
        results = add_entry(response, "results", {"topic_id": topic.topic_id})
        for entry in topic.partitions:
            key = ShareKey(request.group_id, topic.topic_id, entry.partition)
            call = StateCall(StateOperation(api_key), key, ShareState.of(*read_entry(entry)))
            result = yield from context.broker.coordinators.share_state.serve(call, waits_for_load=waits_for_load)
            if call.operation in _CHANGES and not isinstance(result, KafkaError):
                fields = {"group": key.group_id, "topic_id": format_uuid(key.topic_id), "partition": key.partition}
                log_request(context, _CHANGES[call.operation], **fields)
            add_entry(results, "partitions", {"partition": entry.partition, **_fields_of(result)})
            yield
    return response


def _fields_of(result: ShareState | KafkaError) -> dict[str, Any]:
    if isinstance(result, KafkaError):
        return {"error_code": result.code, "error_message": str(result)}
    return result._asdict()
