"""UnregisterController: remove a controller's registration (API key 94)."""

from ottla.common.protocol.schema import Message, int16, int32, string


class UnregisterControllerRequest(Message, key=94, versions="0", flexible="0+"):
    """The controller to unregister."""

    controller_id: int = int32()


class UnregisterControllerResponse(Message, key=94, versions="0", flexible="0+"):
    """The error code of the operation."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
