"""Connections without sockets, which carry encoded Kafka frames and can lose responses."""

import asyncio
from collections import deque
from types import SimpleNamespace

from ottla.common.protocol.apis import API, ApiKey
from ottla.errors import NetworkException, error_for_code
from ottla.server.dialects.listener import ProtocolListener
from tests.support.share import build
from tests.support.wire import frame, read_response


def check(*error_codes):
    """Raise the first error."""
    for code in filter(None, error_codes):
        raise error_for_code(code)


class SimulatedListener(ProtocolListener):
    is_accepting = False

    async def bind(self, host, port):
        self.host, self.port = host, port

    async def start(self):
        self.is_accepting = True

    def stop_accepting(self):
        self.is_accepting = False

    def accept(self):
        return self._new_stream()


class Transport(asyncio.Transport):
    """The broker's end of a connection."""

    def __init__(self, world, process, listener=0):
        super().__init__({"socket": SimpleNamespace(fileno=lambda: -1), "peername": ("127.0.0.1", 1)})
        self._world = world
        self._process = process
        self._stream = process.server.listeners[listener].accept()
        self._input, self._output = bytearray(), bytearray()
        self._responses = deque()
        self._is_reading, self._is_closed = True, False
        process.transports[self] = None
        process.call_soon(self._stream.connection_made, self)

    def send(self, request):
        """Return a future of the response frame, or of None if the connection closes first."""
        self._input += request
        self._process.call_soon(self._deliver)
        self._responses.append(self._world.loop.create_future())
        return self._responses[-1]

    def _deliver(self):
        while self._input and self._is_reading and not self._is_closed:
            buffer = self._stream.get_buffer(-1)
            size = min(len(buffer), len(self._input))
            buffer[:size] = self._input[:size]
            del self._input[:size], buffer
            try:
                self._stream.buffer_updated(size)
            except OSError:  # as asyncio does
                self.abort()

    def write(self, data):
        if self._process.is_alive:
            self._world.durability.check_high_watermarks()
        if self._world.random.random() < self._world.response_loss_rate:
            self.abort()
        self._output += data
        while not self._is_closed and len(self._output) >= (end := 4 + int.from_bytes(self._output[:4])):
            self._respond(bytes(self._output[4:end]))
            del self._output[:end]

    def _respond(self, response):
        future = self._responses.popleft()
        if not future.cancelled():
            future.set_result(response)

    def abort(self):
        if not self._is_closed:
            self._is_closed = True
            del self._process.transports[self]
            self._process.call_soon(self._stream.connection_lost, None)
            while self._responses:
                self._respond(None)

    close = abort

    def is_closing(self):
        return self._is_closed

    def pause_reading(self):
        self._is_reading = False

    def resume_reading(self):
        self._is_reading = True
        self._process.call_soon(self._deliver)

    def set_write_buffer_limits(self, high=None, low=None):
        """Writes never block."""


class Connection:
    """A client's end, which reconnects on demand. It has no timeout, so a forgotten request stalls its client."""

    def __init__(self, world, name):
        self._world = world
        self._name = name
        self._transport = None

    async def call(self, api_name, version=None, *, tags=(), **fields):
        """Send a request, given as nested dictionaries, and return the response. Raises `NetworkException`."""
        api = API[ApiKey[api_name]]
        request = build(api.request, fields)
        request.unknown_tags = tags
        return await self._exchange(api_name, request, api.max_version if version is None else version, fields)

    async def request(self, request, version):
        """Like `call`, for the clients of `tests/support/`."""
        return await self._exchange(ApiKey(request.SCHEMA.key).name, request, version, request)

    async def _exchange(self, api_name, request, version, traced):
        world, api = self._world, API[ApiKey[api_name]]
        if self._transport is None or self._transport.is_closing():
            if not world.machine.is_accepting:
                raise NetworkException
            self._transport = Transport(world, world.machine.process)
        world.trace(self._name, ">", api_name, version, traced)
        data = await self._transport.send(frame(request, version))
        if data is None:
            world.trace(self._name, "< disconnected")
            raise NetworkException
        world.digest.update(data)
        response = read_response(data, api.response, version, 1)
        world.trace(self._name, "<", response)
        if trigger := world.device.triggers.pop(api_name, None):  # once the client has seen the response
            world.loop.call_soon(trigger)
        return response

    @property
    def transport(self):
        """The open connection, if any."""
        return None if self._transport is None or self._transport.is_closing() else self._transport

    def close(self):
        if self._transport is not None:
            self._transport.abort()
