"""Two brokers and the `ottla mirror` commands between them."""

import asyncio
import json
import threading
from contextlib import aclosing, contextmanager, suppress

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.toolkit.mirror.copier import Copier
from ottla.toolkit.mirror.model import Messages, Selection
from ottla.toolkit.mirror.side import Side
from tests.support.batches import batch
from tests.support.polling import wait_until
from tests.support.wire import broker_at, produce_request

ORDERS = TopicPartition("orders", 0)
UNVERIFIED = {"transaction.partition.verification.enable": "false"}
"""Lets a test write the batches and markers of a transaction itself."""
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0}


class Pair:
    """A source and a target, both `EmbeddedBroker`s."""

    def __init__(self, source, target, ottla):
        self.source = source
        self.target = target
        self.ottla = ottla

    def run(self, *words):
        """Run a copier until the end."""
        addresses = ("--source", self.source.address, "-b", self.target.address)
        return self.ottla("mirror", "run", *addresses, "--until", "end", *words)

    def copy(self, *words):
        result = self.run(*words)
        assert result.code == 0, result.err
        return result

    def try_to_promote(self, *words):
        return self.ottla("mirror", "promote", "-b", self.target.address, "--quiet-seconds", "0", *words)

    def promote(self, *words):
        result = self.try_to_promote(*words)
        assert result.code == 0, result.err
        return result

    def restore_source(self, snapshot):
        """Stop the source first, as a real restore does. A running test broker would keep idle connections open."""
        self.source.stop()
        self.source.restore(snapshot)

    def status(self, *words):
        return json.loads(self.ottla("mirror", "status", "-b", self.target.address, "--json", *words).out)

    def is_identical(self, topic="orders"):
        return topic in self.target.topics() and all(
            self.target.records(topic, uncommitted=level) == self.source.records(topic, uncommitted=level)
            for level in (True, False)
        )

    def wait_until_identical(self, topic="orders"):
        wait_until(lambda: self.is_identical(topic), f"the copy of {topic}")

    @contextmanager
    def following(self, **selection):
        """Run a copier on a thread."""
        copier = Following(self.source.address, self.target.address, Selection(**selection))
        try:
            yield copier
        finally:
            copier.stop()


class Following:
    def __init__(self, source, target, selection):
        self.lines = []
        self._summary = self._error = None
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._copy(source, target, selection))
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    async def _copy(self, source_address, target_address, selection):
        messages = Messages(self.lines.append, self.lines.append)
        async with aclosing(Side(source_address)) as source, aclosing(Side(target_address)) as target:
            return await Copier(source, target, selection, messages).run()

    def _run(self):
        try:
            with suppress(asyncio.CancelledError):
                self._summary = self._loop.run_until_complete(self._task)
        except Exception as error:
            self._error = error

    def wait_for(self, text):
        wait_until(lambda: any(text in line for line in self.lines), lambda: f"{text!r} in {self.lines} {self._error}")

    @property
    def has_ended(self):
        return not self._thread.is_alive()

    def summary(self):
        """Wait for the copier to end by itself."""
        wait_until(lambda: self.has_ended, lambda: f"the copier's end: {self.lines}")
        error, self._error = self._error, None
        if error is not None:
            raise error
        return self._summary

    def stop(self):
        self._loop.call_soon_threadsafe(self._task.cancel)
        self.summary()
        self._loop.close()


def on_wire(broker, work):
    """Call a coroutine function with a `WireBroker`."""

    async def connected():
        async with broker_at(broker.address) as wire:
            return await work(wire)

    return asyncio.run(connected())


def append(broker, *values, partition=0, **options):
    """Append one batch to `orders`, and return the partition's response."""
    transactional_id = "loader" if options.get("is_transactional") else None
    request = produce_request({"orders": {partition: batch(*values, **options)}}, transactional_id=transactional_id)
    return on_wire(broker, lambda wire: wire.request(request, 11)).responses[0].partition_responses[0]


def transact(broker, producer_id, value, *, commit=None, sequence=0):
    """Write a record of a transaction to an `UNVERIFIED` broker, and end the transaction unless `commit` is None."""
    assert not append(broker, value, producer=(producer_id, 0, sequence), is_transactional=True).error_code
    if commit is not None:
        assert not end_transaction(broker, producer_id, commit=commit)


def end_transaction(broker, producer_id, *, commit):
    topics = [WritableTxnMarkerTopic(name="orders", partition_indexes=[0])]
    marker = WritableTxnMarker(producer_id=producer_id, transaction_result=commit, topics=topics)
    response = on_wire(broker, lambda wire: wire.request(WriteTxnMarkersRequest(markers=[marker]), 1))
    return response.markers[0].topics[0].partitions[0].error_code


def values(broker, topic="orders", **options):
    return [record.value for record in broker.records(topic, **options)]


def bounds(broker, key=ORDERS):
    with sync.Admin(broker.address) as admin:
        return tuple(admin.list_offsets({key: time})[key].offset for time in (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP))


def trim(broker, offset):
    with sync.Admin(broker.address) as admin:
        assert admin.delete_records({ORDERS: offset}) == {ORDERS: offset}


def settings(broker, topic="orders"):
    resource = ConfigResource.topic(topic)
    with sync.Admin(broker.address) as admin:
        return {name: entry.value for name, entry in admin.describe_configs([resource])[resource].items()}


def commit(broker, group, offset, key=ORDERS):
    with sync.Admin(broker.address) as admin:
        assert admin.groups.commit(group, {key: offset}) == {key: None}


def committed(broker, group, key=ORDERS):
    with sync.Admin(broker.address) as admin:
        return admin.groups.committed(group).get(key)


def replace_segment(broker, data):
    broker.stop(crash=True)
    for path in (broker.directory / "orders-0").glob("0*"):
        path.unlink()
    (broker.directory / "orders-0" / f"{0:020}.log").write_bytes(data)
    broker.restart()
