"""`Front`: a connection to one node of the `Cluster`. It relays to the real broker what that node may serve."""

import asyncio
import math
from collections import deque
from copy import copy

from ottla import errors
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.headers import decode_request_header, encode_response_header
from ottla.common.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, FetchTopic, PartitionData
from ottla.common.protocol.messages.metadata import MetadataResponseBroker
from ottla.common.protocol.messages.produce import PartitionProduceResponse, ProduceResponse, TopicProduceResponse
from ottla.common.records.batch import stamp
from ottla.common.records.reading import split_readable
from ottla.model import EARLIEST_TIMESTAMP
from tests.simulation.applications.cluster import NO_NODE
from tests.simulation.clients.client import GROUP, TRANSACTION
from tests.support.batches import writable_batch
from tests.support.share import build
from tests.support.wire import frame, read_response

COORDINATED = dict.fromkeys((ApiKey.INIT_PRODUCER_ID, ApiKey.END_TXN), TRANSACTION) | dict.fromkeys(
    (
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.LEAVE_GROUP,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.OFFSET_COMMIT,
        ApiKey.TXN_OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
    ),
    GROUP,
)
LOGIN = (ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE)
TOPIC_IDS_FROM = 13
"""A version of Metadata, Produce and Fetch that has topic ids."""
REMOTE_READ_SECONDS = 0.5
DOOMED = b"doomed"
"""The key of an invented record. Its value is the offset at which the real log continues."""


class Front:
    """Serves one request at a time, as Kafka does. A method named after an API returns that API's response."""

    def __init__(self, cluster, node, port, backend, on_response):
        self._cluster = cluster
        self._world = cluster.world
        self._node = node
        self._port = port
        self._backend = backend
        self._on_response = on_response
        self._frames = deque()
        self._version = 0
        self._session = {}
        """The partitions of the connection's fetch session."""
        self._names = {}
        """Their topics by id, if the client uses names."""
        self.working_since = math.inf
        """When the client began to wait for a response to more than a greeting or metadata."""
        node.fronts[self] = None

    def receive(self, data):
        if data is None:
            self.abort()
        else:
            self._frames.append(data)
            if decode_request_header(memoryview(data)[4:])[0].api_key not in (*LOGIN, ApiKey.METADATA):
                self.working_since = min(self.working_since, self._world.loop.now)
            if len(self._frames) == 1:
                self._world.loop.spawn(self._serve())

    def abort(self):
        self._node.fronts.pop(self, None)
        self._backend.abort()

    async def _serve(self):
        try:
            while self._frames:
                await self._wait_while_frozen()
                response = await self._respond(self._frames[0])
                await self._wait_while_frozen()
                self._frames.popleft()
                self.working_since = math.inf
                self._on_response(response)
        except ConnectionError:
            self.abort()

    async def _wait_while_frozen(self):
        await self._node.is_running.wait()
        if self._backend.is_closing():
            raise ConnectionError

    async def _respond(self, data):
        header, position = decode_request_header(memoryview(data)[4:])
        key, self._version = ApiKey(header.api_key), header.api_version
        if not self._node.is_up and key not in LOGIN:
            raise ConnectionError
        handler = getattr(self, key.name.lower(), None)
        needs_request = handler or key is ApiKey.INIT_PRODUCER_ID
        request = decode(API[key].request, self._version, data, 4 + position) if needs_request else None
        if handler is not None:
            response = await handler(request)
        elif key not in COORDINATED or (request is not None and request.transactional_id is None):
            return await self._relay_frame(data)
        else:
            # A coordinator that is replaced during a request refuses it, although its writes may have succeeded.
            if not (error := self._coordinator_error(key)):
                relayed = await self._relay_frame(data)
                if not (error := self._coordinator_error(key)):
                    return relayed
            response = _refusal(key, decode(API[key].request, self._version, data, 4 + position), error)
        header_version = API[key].response_header_version(self._version)
        return encode_response_header(header.correlation_id, header_version) + encode(response, self._version)

    async def _relay_frame(self, data):
        if (response := await self._backend.send(data)) is None:
            raise ConnectionError
        return response

    async def _relay(self, request, *, with_topic_ids=False):
        version = max(self._version, TOPIC_IDS_FROM) if with_topic_ids else self._version
        data = await self._relay_frame(frame(request, version))
        return read_response(data, API[request.SCHEMA.key].response, version, 1)

    def _add_topic_ids(self, topics, name_field):
        """Complete a request of an old version, and return the names by id. Topics are never deleted in such a run."""
        names = {}
        for topic in topics if self._version < TOPIC_IDS_FROM else ():
            topic.topic_id = self._cluster.topics[name := getattr(topic, name_field)].topic_id
            names[topic.topic_id] = name
        return names

    @property
    def _view(self):
        return self._node.stale_view or self._cluster.view

    # ---- the cluster

    async def api_versions(self, request):
        if request.node_id not in (NO_NODE, self._node.node_id):
            return build(API[ApiKey.API_VERSIONS].response, {"error_code": errors.RebootstrapRequired.code})
        request.node_id = NO_NODE
        return await self._relay(request)

    async def metadata(self, request):
        response, view = await self._relay(request, with_topic_ids=True), self._view
        self._cluster.topics |= {topic.name: topic for topic in response.topics}
        response.brokers = [
            MetadataResponseBroker(node_id=node_id, host=host, port=self._port, rack=f"rack-{node_id}")
            for node_id, host in view.hosts.items()
        ]
        response.controller_id = min(view.hosts)
        response.topics = [copy(view.topics.get(topic.name, topic)) for topic in response.topics]
        for topic in response.topics:
            topic.partitions = [copy(row) for row in topic.partitions]
            for row in topic.partitions:
                term = self._term((topic.topic_id, row.partition_index))
                row.leader_id, row.leader_epoch = term.leader, term.epoch
                row.error_code = errors.LeaderNotAvailable.code if term.leader == NO_NODE else 0
                row.replica_nodes, row.isr_nodes = list(self._cluster.nodes), list(view.hosts)
        return response

    async def find_coordinator(self, request):
        response = await self._relay(request)
        for row in response.coordinators:
            if not row.error_code:
                row.node_id = self._view.coordinators[request.key_type]
                row.host = self._view.hosts[row.node_id]
        return response

    def _coordinator_error(self, key):
        kind, cluster = COORDINATED[key], self._cluster
        if self._node.node_id != cluster.view.coordinators[kind]:
            return errors.NotCoordinator.code
        return errors.CoordinatorLoadInProgress.code if self._world.loop.now < cluster.loading_until[kind] else 0

    # ---- partitions

    def _term(self, key):
        return self._cluster.term_at(self._node, key)

    def _key(self, name, index):
        """Return the log that a topic name stands for at the real broker, or None."""
        topic = self._world.machine.process.server.broker.metadata.state.topic(name)
        return None if topic is None else (topic.topic_id, index)

    def _read_error(self, key, leader_epoch, *, needs_leader=True):
        if key is None:
            return errors.UnknownTopicOrPartition.code
        term = self._term(key)
        if leader_epoch not in (-1, term.epoch):
            return (errors.FencedLeaderEpoch if leader_epoch < term.epoch else errors.UnknownLeaderEpoch).code
        is_served = term.leader == self._node.node_id or not (needs_leader or term.leader == NO_NODE)
        return 0 if is_served else errors.NotLeaderOrFollower.code

    def _add_hint(self, key, row, response):
        """Name the current leader (KIP-951)."""
        term, hosts = self._term(key), self._view.hosts
        if self._cluster.gives_leader_hints and term.leader in hosts:
            row.current_leader = type(row.current_leader)(leader_id=term.leader, leader_epoch=term.epoch)
            endpoint = {"node_id": term.leader, "host": hosts[term.leader], "port": self._port}
            response.node_endpoints = [
                *response.node_endpoints,
                *build(type(response), {"node_endpoints": [endpoint]}).node_endpoints,
            ]

    async def produce(self, request):
        """A replaced leader cannot complete a write, whatever it believes, but the write may have succeeded."""

        def is_leader(key):
            return self._cluster.log(key).term.leader == self._node.node_id

        names = self._add_topic_ids(request.topic_data, "name")
        keys = [(topic.topic_id, row.index) for topic in request.topic_data for row in topic.partition_data]
        for topic in request.topic_data:
            topic.partition_data = [row for row in topic.partition_data if is_leader((topic.topic_id, row.index))]
        relayed = await self._relay(request) if any(map(is_leader, keys)) else ProduceResponse(responses=[])
        self._add_topic_ids(relayed.responses, "name")
        rows = {(topic.topic_id, row.index): row for topic in relayed.responses for row in topic.partition_responses}
        relayed.responses = []
        for key in keys:
            row = rows.get(key) if is_leader(key) else None
            if row is None:
                row = PartitionProduceResponse(index=key[1], error_code=errors.NotLeaderOrFollower.code, base_offset=-1)
                self._add_hint(key, row, relayed)
            relayed.responses.append(
                TopicProduceResponse(name=names.get(key[0], ""), topic_id=key[0], partition_responses=[row])
            )
        return relayed

    async def list_offsets(self, request):
        requested = {
            (topic.name, row.partition_index): copy(row) for topic in request.topics for row in topic.partitions
        }
        for topic in request.topics:
            for row in topic.partitions:
                row.current_leader_epoch = -1
        keys = {partition: self._key(*partition) for partition in requested}
        response = await self._relay(request)
        for topic in response.topics:
            for row in topic.partitions:
                partition = topic.name, row.partition_index
                key = keys[partition] if keys[partition] == self._key(*partition) else None
                row.error_code = row.error_code or self._read_error(key, requested[partition].current_leader_epoch)
                if row.error_code:
                    continue
                term = self._term(key)
                if requested[partition].timestamp == EARLIEST_TIMESTAMP:
                    row.offset = self._show(key, row.offset)
                    row.leader_epoch = term.epoch_at(row.offset)
                else:
                    row.offset, row.leader_epoch = self._show(key, row.offset) + term.doomed_count, term.epoch
        return response

    def _show(self, key, stable_offset):
        """Return how much of the real log this node reveals."""
        log = self._cluster.log(key)
        visible = min(stable_offset, self._term(key).end)
        log.stable, log.shown = max(log.stable, stable_offset), max(log.shown, visible)
        return visible

    async def offset_for_leader_epoch(self, request):
        topics = [
            {"topic": topic.topic, "partitions": [self._epoch_end(topic.topic, row) for row in topic.partitions]}
            for topic in request.topics
        ]
        return build(API[ApiKey.OFFSET_FOR_LEADER_EPOCH].response, {"topics": topics})

    def _epoch_end(self, name, requested):
        key = self._key(name, requested.partition)
        row = {"partition": requested.partition, "error_code": self._read_error(key, requested.current_leader_epoch)}
        if not row["error_code"] and requested.leader_epoch <= (term := self._term(key)).epoch:
            log_end = min(term.end, self._cluster.log(key).shown) + term.doomed_count
            row["leader_epoch"] = max(epoch for epoch, _ in term.starts if epoch <= requested.leader_epoch)
            row["end_offset"] = next((start for epoch, start in term.starts if epoch > requested.leader_epoch), log_end)
        return row

    # ---- fetches

    async def fetch(self, request):
        """The node keeps the session, and sends the real broker a full fetch of the records that it may serve."""
        if request.session_epoch == 0:
            self._session = {}
        self._names |= self._add_topic_ids([*request.topics, *request.forgotten_topics_data], "topic")
        for topic in request.forgotten_topics_data:
            for index in topic.partitions:
                self._session.pop((topic.topic_id, index), None)
        self._session |= {(topic.topic_id, row.partition): row for topic in request.topics for row in topic.partitions}
        response = FetchResponse(session_id=int(self._cluster.has_sessions), responses=[])
        rows = await self._fetch_real(request)
        if self._cluster.withholding_faults:
            await asyncio.sleep(REMOTE_READ_SECONDS)
        for key in self._session:
            row = self._own_row(key, request.rack_id) or self._visible_part(key, rows.get(key))
            if row.error_code in (errors.FencedLeaderEpoch.code, errors.NotLeaderOrFollower.code):
                self._add_hint(key, row, response)
            if self._cluster.withholding_faults and self._world.chance(0.8):
                row.records = b""
            name = self._names.get(key[0], "")
            response.responses.append(FetchableTopicResponse(topic=name, topic_id=key[0], partitions=[row]))
        return response

    async def _fetch_real(self, request):
        own_rows = {key: self._own_row(key, request.rack_id) for key in self._session}
        if any(row and (row.error_code or row.records or row.preferred_read_replica >= 0) for row in own_rows.values()):
            request.max_wait_ms = 0
        topics = {}
        for key, requested in self._session.items():
            if own_rows[key] is None:
                relayed = copy(requested)
                relayed.current_leader_epoch = -1
                topics.setdefault(key[0], FetchTopic(topic_id=key[0], partitions=[])).partitions.append(relayed)
        if not topics:
            await asyncio.sleep(request.max_wait_ms / 1000)
            return {}
        request.topics, request.forgotten_topics_data = list(topics.values()), []
        request.session_id, request.session_epoch = 0, -1
        response = await self._relay(request, with_topic_ids=True)
        return {(topic.topic_id, row.partition_index): row for topic in response.responses for row in topic.partitions}

    def _own_row(self, key, rack):
        """Return an error, a redirection or the part after the real records; None if the real broker must respond."""
        requested, term = self._session[key], self._term(key)
        error_code = self._read_error(key, requested.current_leader_epoch, needs_leader=False)
        replica = int(rack[-1]) if rack else NO_NODE
        is_redirected = term.leader == self._node.node_id != replica and replica in self._view.hosts
        if not (error_code or is_redirected or requested.fetch_offset >= term.end):
            return None
        row = self._empty_row(key)
        if error_code or requested.fetch_offset > term.end + term.doomed_count:
            row.error_code = error_code or errors.OffsetOutOfRange.code
        elif is_redirected:
            row.preferred_read_replica = replica
        else:
            for offset in range(requested.fetch_offset, row.high_watermark)[:3]:
                batch = writable_batch(b"%d" % term.end, key=DOOMED)
                stamp(batch, offset, term.epoch)
                row.records += batch
        return row

    def _empty_row(self, key):
        term = self._term(key)
        end = min(term.end, self._cluster.log(key).shown) + term.doomed_count
        return PartitionData(
            partition_index=key[1], high_watermark=end, last_stable_offset=end, aborted_transactions=None, records=b""
        )

    def _visible_part(self, key, row):
        """Stamp the real batches with this log's epochs, and leave out those that the node lacks."""
        if row is None or row.error_code:
            return row or self._empty_row(key)
        term = self._term(key)
        self._show(key, row.last_stable_offset)
        if term.end < math.inf:
            row.high_watermark = row.last_stable_offset = term.end + term.doomed_count
        records, position = bytearray(row.records or b""), 0
        for batch in split_readable(bytes(records), with_legacy=False)[0]:
            if batch.last_offset >= term.end:
                break
            stamp(memoryview(records)[position:], batch.base_offset, term.epoch_at(batch.last_offset))
            position += batch.size_in_bytes
        row.records = bytes(records[:position])
        return row


def _refusal(key, request, error_code):
    """Build a coordinator's error response. `build` leaves out the fields that the API does not have."""
    fields = {"error_code": error_code, "groups": [{"error_code": error_code}]}
    if key in (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT):
        fields["topics"] = [
            {
                "name": topic.name,
                "topic_id": topic.topic_id,
                "partitions": [
                    {"partition_index": row.partition_index, "error_code": error_code} for row in topic.partitions
                ],
            }
            for topic in request.topics
        ]
    return build(API[key].response, fields)
