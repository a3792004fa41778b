"""SaslAuthenticate outside a login, which is always an error. `authentication` handles logins."""

from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla.errors import IllegalSaslState
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: SaslAuthenticateRequest, context: RequestContext) -> SaslAuthenticateResponse:
    message = f"No SASL exchange is in progress on this connection to listener {context.listener_name}."
    return SaslAuthenticateResponse(error_code=IllegalSaslState.code, error_message=message)
