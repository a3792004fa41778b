"""The registry's ASGI application: its URLs, the checks that precede every request, and its upkeep."""

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from ssl import SSLContext
from typing import Final, NoReturn

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route, Router
from starlette.types import Receive, Scope, Send

from ottla.client.network.cluster_settings import TOOL_CALL_TIMEOUT_MS, ClusterSettings
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.common.clock import Clock, SystemClock
from ottla.common.schemas.model import InvalidSchema
from ottla.errors import KafkaError
from ottla.server.registry.access import Logins
from ottla.server.registry.analysis import Analyst
from ottla.server.registry.api import schemas, settings, subjects
from ottla.server.registry.api.call import Call
from ottla.server.registry.api.views import TextResponse
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.storage.store import RegistryStore
from ottla.server.registry.storage.topic import TOPIC, SchemasTopic
from ottla.server.web.hosts import HostRules
from ottla.server.web.http_server import serve_http
from ottla.server.web.logins import LoginListener

type Handler = Callable[[Call], Awaitable[object]]

CLIENT_DEFAULTS: Final = ClusterSettings(
    connection=ConnectionSettings(client_id="ottla-registry", connect_timeout_ms=5_000, request_timeout_ms=20_000),
    api_timeout_ms=3_000,
    min_call_timeout_ms=TOOL_CALL_TIMEOUT_MS,
    failover_timeout_ms=15_000,
    reconnect_backoff_max_ms=250,
    allow_auto_create_topics=False,
)
TIMEOUT_SECONDS: Final = 25
"""Below the 30 s after which common clients give up."""
FOLLOW_SECONDS: Final = 1.0
MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}

_log = logging.getLogger("ottla.server.registry")


async def _ready(call: Call) -> object:
    await call.store.catch_up()
    return {}


async def _no_associations(call: Call) -> object:
    """Confluent's serializers ask for a topic's associations before they use the subject that is named after it."""
    return []


ROUTES: Final[Mapping[str, Mapping[str, Handler]]] = {
    "": {"GET": _ready},
    "/schemas": {"GET": schemas.list_schemas},
    "/schemas/types": {"GET": schemas.list_types},
    "/schemas/ids/{id}": {"GET": schemas.get_schema},
    "/schemas/ids/{id}/schema": {"GET": schemas.get_text},
    "/schemas/ids/{id}/subjects": {"GET": schemas.list_subjects},
    "/schemas/ids/{id}/versions": {"GET": schemas.list_versions},
    "/schemas/guids/{guid}": {"GET": schemas.get_schema},
    "/schemas/guids/{guid}/ids": {"GET": schemas.list_ids},
    "/subjects": {"GET": subjects.list_subjects},
    "/subjects/{subject}": {"POST": subjects.look_up, "DELETE": subjects.delete_subject},
    "/subjects/{subject}/metadata": {"GET": subjects.latest_with_metadata},
    "/subjects/{subject}/versions": {"GET": subjects.list_versions, "POST": subjects.register},
    "/subjects/{subject}/versions/{version}": {"GET": subjects.get_version, "DELETE": subjects.delete_version},
    "/subjects/{subject}/versions/{version}/schema": {"GET": subjects.get_text},
    "/subjects/{subject}/versions/{version}/referencedby": {"GET": subjects.referenced_by},
    "/compatibility/subjects/{subject}/versions": {"POST": subjects.check_subject},
    "/compatibility/subjects/{subject}/versions/{version}": {"POST": subjects.check_version},
    "/config": {"GET": settings.get_config, "PUT": settings.put_config, "DELETE": settings.delete_config},
    "/config/{subject}": {"GET": settings.get_config, "PUT": settings.put_config, "DELETE": settings.delete_config},
    "/mode": {"GET": settings.get_mode, "PUT": settings.put_mode, "DELETE": settings.delete_mode},
    "/mode/{subject}": {"GET": settings.get_mode, "PUT": settings.put_mode, "DELETE": settings.delete_mode},
    "/contexts": {"GET": settings.list_contexts},
    "/associations/resources/{namespace}/{name}": {"GET": _no_associations},
}
"""Each is also served below /contexts/NAME, where that context is the default."""


class Registry:
    """The ASGI application. Call `aclose` when it has stopped.

    Args:
        topic: Where the schemas are stored.
        listeners: Where callers' credentials and permissions are checked; see `Logins`.
        allowed_hosts: Accepted Host names besides localhost and IP addresses.
        allows_anonymous: Serve what a proxy forwards, even without a login.
    """

    def __init__(
        self,
        topic: SchemasTopic,
        listeners: Sequence[LoginListener] = (),
        allowed_hosts: Sequence[str] = (),
        clock: Clock | None = None,
        *,
        allows_anonymous: bool = False,
    ) -> None:
        self.store = RegistryStore(topic)
        self._analyst = Analyst()
        self._logins = Logins(listeners, clock or SystemClock())
        has_logins = any(listener.mechanisms for listener in listeners)
        self._hosts = HostRules("registry", allowed_hosts, is_local_only=not (has_logins or allows_anonymous))
        in_context = {f"/contexts/{{context}}{path}": handlers for path, handlers in ROUTES.items()}
        in_context["/contexts/{context}"] = {**ROUTES[""], "DELETE": settings.delete_context}
        paths = {**ROUTES, **in_context, "{path:path}": {}}
        methods = ["GET", "POST", "PUT", "DELETE", "PATCH", "OPTIONS"]
        routes = [
            Route(path if path.startswith("/") else f"/{path}", partial(self._respond, handlers), methods=methods)
            for path, handlers in paths.items()
        ]
        self._router = Router(routes, redirect_slashes=False)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = "/" + scope["raw_path"].decode("latin-1").strip("/")
        await self._router({**scope, "path": path}, receive, send)

    async def serve(self, listener: socket.socket, tls: SSLContext | None = None) -> None:
        """Serve and `follow` until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.follow())
            await serve_http(self, listener, tls)

    async def follow(self) -> NoReturn:
        """Apply other registries' changes without waiting for a request, and log when the topic fails or recovers."""
        last_problem = None
        while True:
            problem = None
            try:
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    await self._logins.close_unused()
                    if (await self.store.catch_up()).topic_id is not None:
                        await self.store.check_topic()  # retention may delete schemas long before the next change
                    await self.store.record_retired_ids()
            except (ApiError, KafkaError, TimeoutError) as error:
                problem = str(_as_api_error(error))
            if problem != last_problem:
                _log.warning(problem or f"the registry can use {TOPIC} again")
            last_problem = problem
            await asyncio.sleep(FOLLOW_SECONDS)

    async def aclose(self) -> None:
        self._analyst.close()
        await self.store.aclose()
        await self._logins.aclose()

    async def _respond(self, handlers: Mapping[str, Handler], request: Request) -> Response:
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                result = await self._handle(handlers, request)
        except ClientDisconnect:
            return Response(status_code=400)
        except (ApiError, InvalidSchema, KafkaError, TimeoutError) as error:
            return error_response(_as_api_error(error))
        except Exception:
            _log.exception("internal error in %s %r", request.method, request.scope["path"])
            return error_response(ApiError(Code.INTERNAL, "Internal error; see the registry's log"))
        if result is None:
            return Response(status_code=204, headers=HEADERS)
        text = result if isinstance(result, TextResponse) else json.dumps(result, separators=(",", ":"))
        media_type = "application/json" if request.headers.get("accept") == "application/json" else MEDIA_TYPE
        return Response(text.encode(errors="replace"), 200, HEADERS, media_type)

    async def _handle(self, handlers: Mapping[str, Handler], request: Request) -> object:
        if (refusal := self._hosts.refusal(request.method, request.headers)) is not None:
            raise ApiError(Code.FORBIDDEN, refusal)
        caller = await self._logins.identify(request.headers.get("authorization", ""))
        if not handlers:
            raise ApiError(Code.NOT_FOUND, "The API has no such path")
        if (handler := handlers.get("GET" if request.method == "HEAD" else request.method)) is None:
            raise ApiError(Code.METHOD_NOT_ALLOWED, f"This path allows only {', '.join(handlers)}")
        return await handler(Call(request, caller, self.store, self._analyst))


def error_response(error: ApiError) -> Response:
    challenge = {"WWW-Authenticate": 'Basic realm="Ottla", charset="UTF-8"'} if error.code.status == 401 else {}
    body = json.dumps({"error_code": error.code.value, "message": str(error)})
    return Response(body, error.code.status, HEADERS | challenge, MEDIA_TYPE)


def _as_api_error(error: ApiError | InvalidSchema | KafkaError | TimeoutError) -> ApiError:
    if isinstance(error, InvalidSchema):
        return ApiError(Code.INVALID_SCHEMA, f"Invalid schema: {error}")
    if isinstance(error, KafkaError):
        return ApiError(Code.STORE_FAILED, f"The registry cannot use the Kafka cluster: {error} [{error.name}]")
    if isinstance(error, TimeoutError):
        return ApiError(Code.TIMED_OUT, f"No result within {TIMEOUT_SECONDS} s; a change may still take effect")
    return error
