"""SaslHandshake outside a login, which can only start re-authentication. `authentication` handles logins."""

from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla.errors import IllegalSaslState
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: SaslHandshakeRequest, context: RequestContext) -> Message:
    if context.authenticator is not None:
        return context.authenticator.reauthenticate(request.mechanism, context.api_version)
    return SaslHandshakeResponse(error_code=IllegalSaslState.code)
