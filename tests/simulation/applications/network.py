"""Sockets for the real client, with delays, outages and refused logins. An application sees its own requests."""

import asyncio
import contextvars
from collections import deque

from ottla.client.security.sasl import SaslPlain
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.headers import decode_request_header, encode_response_header
from tests.simulation.applications.front import Front
from tests.simulation.loop import PROCESS
from tests.simulation.network import Transport
from tests.support.wire import read_response

KINDS = ("outage", "slow_network", "refused_logins", "forgotten_connections", "silence")
PLAIN_PORT, SASL_PORT = 9092, 9093
PLAIN_ADDRESS, SASL_ADDRESS = f"127.0.0.1:{PLAIN_PORT}", f"127.0.0.1:{SASL_PORT}"
LISTENERS = {
    "listeners": f"PLAINTEXT://{PLAIN_ADDRESS},SASL_PLAINTEXT://{SASL_ADDRESS}",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required user_app="secret";'
    ),
}
WATCHED = {
    ApiKey.OFFSET_COMMIT,
    ApiKey.TXN_OFFSET_COMMIT,
    ApiKey.END_TXN,
    ApiKey.JOIN_GROUP,
    ApiKey.LEAVE_GROUP,
    ApiKey.CONSUMER_GROUP_HEARTBEAT,
    ApiKey.SHARE_ACKNOWLEDGE,
    ApiKey.SHARE_FETCH,
}
"""The requests that applications check. Others are decoded only for a trace."""
GREETING = (ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE, ApiKey.METADATA)
OLD_VERSIONS = {ApiKey.METADATA: 8, ApiKey.FETCH: 11, ApiKey.LIST_OFFSETS: 5, ApiKey.OFFSET_FOR_LEADER_EPOCH: 3}
"""Those of Kafka 2.3, which has neither topic ids nor reliable leader epochs."""
FORGET_SECONDS = 240
"""Azure's load balancer forgets an idle connection after this long, and tells neither end."""


def never_silent(socket, api_key):
    return False


class Network:
    """Stands in for `loop.create_connection`."""

    def __init__(self, world):
        self.world = world
        self.cluster = None
        """The nodes that clients connect to, in a run with several."""
        self.max_delay_seconds = 0.002
        self.refuses_logins = False
        self.unreachable = []
        """The applications whose packets are held back."""
        self.held = []
        self.forgotten = []
        self.is_silent = never_silent
        """Whether a broker takes no notice of a request, nor of any later one on its connection."""
        self.versions = {}
        """The highest version that the servers offer, for each API in which they are older than the real broker."""
        self.has_features = True
        """Whether the servers name their finalized features. Without them, a producer's transactions follow KIP-98."""
        self.edits = {}
        """For an API, a function that changes each response as another kind of server would send it."""
        self.hosts = {}
        """The IP addresses of a name. Any other name is its own address."""

    async def create_connection(self, protocol_factory, host, port, **_):
        application = PROCESS.get()
        await asyncio.sleep(self.delay())
        while application in self.unreachable or (self.cluster and host in self.cluster.black_holes):
            await asyncio.sleep(1)
        node = self.cluster and self.cluster.node_at(host)
        if not self.world.machine.is_accepting or (self.cluster and not (node and node.accepts_connections)):
            raise ConnectionRefusedError
        protocol = protocol_factory()
        socket = Socket(self, application, protocol, node, host, port)
        protocol.connection_made(socket)
        return socket, protocol

    async def ip_addresses_of(self, host, port):
        return self.hosts.get(host, [host])

    def bootstrap(self, port):
        return self.cluster.bootstrap(port) if self.cluster else f"127.0.0.1:{port}"

    async def log_in(self, connection):
        await SaslPlain("app", "revoked" if self.refuses_logins else "secret")(connection)

    def delay(self):
        return self.world.random.random() * self.max_delay_seconds

    def outage(self, applications):
        self.unreachable += [one for one in applications if self.world.chance(0.4)]

    def slow_network(self, _):
        self.max_delay_seconds = self.world.random.choice((0.05, 0.5))

    def refused_logins(self, applications):
        self.refuses_logins = True
        for socket in [socket for one in applications for socket in one.sockets if self.world.chance(0.5)]:
            socket.broker_end.abort()

    def forgotten_connections(self, applications):
        """A gateway drops the packets of some connections. When the fault ends, it resets them."""
        for socket in [socket for one in applications for socket in one.sockets if self.world.chance(0.5)]:
            socket.is_forgotten = True
            self.forgotten.append(socket)

    def silence(self, _):
        """The brokers accept connections and then respond to nothing, or only until a client asks for real work."""
        served = self.world.random.choice(((), GREETING, (*GREETING, ApiKey.FIND_COORDINATOR)))
        self.is_silent = lambda socket, api_key: api_key not in served

    def lost_commit_responses(self):
        """Each EndTxn takes effect, but its response is lost."""

        def lose_response(socket, api_key):
            if api_key == ApiKey.END_TXN:
                self.forgotten.append(socket)
                self.world.loop.call_soon(setattr, socket, "is_forgotten", True)
            return False

        self.is_silent = lose_response

    @property
    def is_healthy(self):
        has_fault = self.unreachable or self.forgotten or self.refuses_logins or self.is_silent is not never_silent
        return not has_fault and self.max_delay_seconds <= 0.002

    def heal(self):
        self.is_silent = never_silent
        while self.forgotten:
            self.forgotten.pop().broker_end.abort()
        self.max_delay_seconds, self.refuses_logins, self.unreachable = 0.002, False, []
        held, self.held = self.held, []
        for pipe in held:
            pipe.schedule()


class Pipe:
    """One direction of a connection. Delivers in order, after a delay; None is the end of the stream."""

    def __init__(self, network, application, deliver):
        self.items = deque()
        self._network = network
        self._application = application
        self._deliver = deliver
        self._is_scheduled = False

    def put(self, item):
        self.items.append(item)
        if not self._is_scheduled:
            self.schedule()

    def schedule(self):
        self._is_scheduled = True
        self._network.world.loop.call_later(self._network.delay(), self._flow, context=contextvars.Context())

    def _flow(self):
        if self._application in self._network.unreachable:
            self._network.held.append(self)
            return
        self._is_scheduled = False
        while self.items:
            self._deliver(self.items.popleft())


class BrokerEnd(Transport):
    def __init__(self, world, socket, listener):
        super().__init__(world, world.machine.process, listener)
        self._socket = socket

    def receive(self, frame):
        if frame is None:
            self.abort()
        elif not self.is_closing():
            self.send(frame).add_done_callback(self._responded, context=contextvars.Context())

    def _responded(self, response):
        if response.result() is not None:
            self._socket.on_response(response.result())

    def abort(self):
        if not self.is_closing():
            super().abort()
            self._world.loop.call_soon(self._socket.incoming.put, None, context=contextvars.Context())

    close = abort


class Socket(asyncio.Transport):
    """The client's end of a connection."""

    def __init__(self, network, application, protocol, node, host, port):
        super().__init__()
        self._world = network.world
        self._network = network
        self._application = application
        self._protocol = protocol
        self.host = host
        self._is_closed = False
        self._requests = deque()
        self._active_at = self._world.loop.now
        self.is_forgotten = False
        """Whether a gateway drops all packets of this connection."""
        self.broker_end = BrokerEnd(self._world, self, listener=int(port == SASL_PORT))
        if node is not None:
            self.broker_end = Front(network.cluster, node, port, self.broker_end, self.on_response)
        self.outgoing = Pipe(network, application, self.broker_end.receive)
        self.incoming = Pipe(network, application, lambda data: application.call_soon(self._receive, data))
        application.sockets.append(self)

    def writelines(self, buffers):
        self.write(b"".join(buffers))

    def write(self, frame):
        """The client writes one request at a time."""
        self.is_forgotten |= not self._requests and self._world.loop.now - self._active_at >= FORGET_SECONDS
        if self._is_closed or self.is_forgotten:
            return
        header, position = decode_request_header(memoryview(frame)[4:])
        if self._network.is_silent(self, header.api_key):
            self.is_forgotten = True
            self._network.forgotten.append(self)
            return
        request = verdict = None
        if header.api_key in WATCHED or self._world.is_traced:
            request = decode(API[header.api_key].request, header.api_version, frame, 4 + position)
            self._world.trace(self._application, ">", request)
            verdict = self._application.checked(self._application.on_request, request)
        self._active_at = self._world.loop.now
        if (
            header.api_key != ApiKey.PRODUCE
            or decode(API[header.api_key].request, header.api_version, frame, 4 + position).acks
        ):
            self._requests.append((header, verdict))
        self.outgoing.put(frame)

    def on_response(self, data):
        """Called when the broker responds, even if the client will never hear of it."""
        self._world.digest.update(data)
        header, verdict = self._requests.popleft()
        if verdict is not None or self._world.is_traced:
            response = read_response(data, API[header.api_key].response, header.api_version, header.correlation_id)
            self._world.trace(self._application, "<", response)
            if verdict is not None:
                verdict(response)
        if header.api_key == ApiKey.API_VERSIONS and (self._network.versions or not self._network.has_features):
            response = read_response(data, API[header.api_key].response, header.api_version, header.correlation_id)
            for row in response.api_keys:
                row.max_version = self._network.versions.get(row.api_key, row.max_version)
            if not self._network.has_features:
                response.finalized_features = []
            data = data[:4] + encode(response, header.api_version)
        if edit := self._network.edits.get(header.api_key):
            api = API[header.api_key]
            response = read_response(data, api.response, header.api_version, header.correlation_id)
            edit(response)
            data = encode_response_header(header.correlation_id, api.response_header_version(header.api_version))
            data += encode(response, header.api_version)
        self._active_at = self._world.loop.now
        if not self.is_forgotten:
            self.incoming.put(len(data).to_bytes(4) + data)

    def _receive(self, data):
        if data is None:
            self.abort()
        while data and not self._is_closed:
            buffer = self._protocol.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            data = data[size:]
            del buffer
            self._protocol.buffer_updated(size)

    def abort(self):
        if not self._is_closed:
            self._is_closed = True
            self._application.sockets.remove(self)
            if self._application in self._network.unreachable:
                self.outgoing.items.clear()
            self.outgoing.put(None)
            self._application.call_soon(self._protocol.connection_lost, None)

    close = abort

    def is_closing(self):
        return self._is_closed

    def get_extra_info(self, name, default=None):
        return default

    def get_write_buffer_size(self):
        return 0
