"""Sends single requests to the brokers that should handle them, as a client would."""

import asyncio
import random
from contextlib import suppress

from ottla.common.protocol.messages.fetch import FetchRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.common.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla.errors import KafkaStorageError, NotLeaderOrFollower
from tests.support.wire import Peer

GIVE_UP_SECONDS = 90


class RoutedConnection:
    """Asks a random broker for the route before each request, so that outdated brokers get requests too."""

    def __init__(self, addresses, on_lost=lambda: None):
        """`addresses` returns the brokers' addresses. `on_lost` is called before a request is repeated."""
        self._addresses = addresses
        self._on_lost = on_lost
        self._sockets = {}

    async def request(self, request, version):
        async with asyncio.timeout(GIVE_UP_SECONDS):
            while True:
                if address := await self._route(request):
                    response = await self._send(address, request, version)
                    if response is None:
                        self._on_lost()
                    elif not _must_repeat_fetch(request, response):
                        return response
                await asyncio.sleep(0.05)

    async def close(self):
        while self._sockets:
            await self._sockets.popitem()[1].close()

    async def _send(self, address, request, version):
        with suppress(OSError, EOFError):
            if address not in self._sockets:
                self._sockets[address] = await Peer.connect(address)
            return await self._sockets[address].request(request, version)
        if address in self._sockets:
            await self._sockets.pop(address).close()
        return None

    async def _route(self, request):
        anyone = random.choice(self._addresses())
        match request:
            case ProduceRequest(topic_data=[topic]):
                return await self._leader(anyone, topic.name, topic.partition_data[0].index)
            case FetchRequest(topics=[topic]):
                return await self._leader(anyone, topic.topic, topic.partitions[0].partition)
            case OffsetFetchRequest() | TxnOffsetCommitRequest():
                return await self._coordinator(anyone, 0, request.group_id)
            case object(transactional_id=str(key)) | object(v3_and_below_transactional_id=key):
                return await self._coordinator(anyone, 1, key)
        return anyone

    async def _leader(self, anyone, topic, partition):
        found = await self._send(anyone, MetadataRequest(topics=[MetadataRequestTopic(name=topic)]), 9)
        if found is None:
            return None
        leader = found.topics[0].partitions[partition].leader_id
        return next((f"{one.host}:{one.port}" for one in found.brokers if one.node_id == leader), None)

    async def _coordinator(self, anyone, key_type, key):
        found = await self._send(anyone, FindCoordinatorRequest(key=key, key_type=key_type), 3)
        return None if found is None or found.error_code else f"{found.host}:{found.port}"


def _must_repeat_fetch(request, response):
    """A consumer repeats a fetch if the partition has moved, or if its leader could not load the partition yet."""
    retried_errors = (NotLeaderOrFollower.code, KafkaStorageError.code)
    return isinstance(request, FetchRequest) and response.responses[0].partitions[0].error_code in retried_errors
