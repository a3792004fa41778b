"""The child process that serves the port of `ottla serve --registry`."""

import socket
from functools import partial

from ottla.client.admin.admin import Admin
from ottla.client.config.properties import ClientProperties
from ottla.server.registry.app import CLIENT_DEFAULTS, Registry, error_response
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.storage.kafka_topic import KafkaTopic
from ottla.server.registry.storage.linked_topic import LinkedTopic
from ottla.server.registry.storage.topic import SchemasTopic
from ottla.server.web.http_server import serve_http
from ottla.server.web.link import BrokerLink, OwnRegistry
from ottla.server.web.logins import LoginListener
from ottla.server.web.own_broker import login_listener
from ottla.server.web.worker import fetch_tls_context, run_worker


async def _serve(listener: socket.socket, link: BrokerLink) -> None:
    """Connections queue until the broker has started."""
    context = await fetch_tls_context(link)
    target: OwnRegistry | str = await link.call("target", timeout=None)
    if isinstance(target, str):
        await serve_http(error_response(ApiError(Code.FORBIDDEN, target)), listener, context)
        return
    listeners = [login_listener(one, CLIENT_DEFAULTS, partial(link.call, "certificate")) for one in target.listeners]
    is_open = not (target.has_acls or listeners[0].mechanisms)
    registry = Registry(
        _topic(target, listeners[0], link),
        () if is_open else listeners,
        target.allowed_hosts,
        allows_anonymous=target.allows_anonymous,
    )
    await registry.serve(listener, context)


def _topic(target: OwnRegistry, listener: LoginListener, link: BrokerLink) -> SchemasTopic:
    if target.client is None:
        return LinkedTopic(link)
    properties = ClientProperties(target.client)
    if properties.bootstrap:
        return KafkaTopic(Admin(properties.bootstrap, cluster=properties.cluster_settings(CLIENT_DEFAULTS)))
    return KafkaTopic(Admin(listener.bootstrap, cluster=properties.cluster_settings(listener.cluster)))


def main(*arguments: str) -> None:
    run_worker(_serve, arguments)
