"""A client whose connection is closed learns nothing, so the broker's log says why."""

import logging
import struct

import pytest

from tests.support.batches import batch
from tests.support.wire import on_broker, produce_request, sized


def reasons(caplog):
    return [record.message for record in caplog.records if record.message.startswith("connection ended")]


@pytest.mark.parametrize(
    ("api_key", "version", "reason"),
    [
        (0, 0, "Produce version 0, which Kafka 4 has removed; upgrade the client to one that sends version 3 or later"),
        (2, 99, "ListOffsets version 99, which this broker does not serve"),
    ],
)
@on_broker()
async def test_an_unsupported_request_is_logged_with_its_api_and_version(broker, caplog, api_key, version, reason):
    caplog.set_level(logging.INFO, "ottla")
    peer = await broker.connect()
    peer.write(sized(struct.pack(">hhih", api_key, version, 1, 4) + b"old\n" + bytes(1)))
    assert await peer.is_ended()
    assert reasons(caplog) == [f"connection ended: client 'old\\n' sent {reason}"]


@on_broker()
async def test_the_error_of_a_produce_request_without_acks_is_logged(broker, caplog):
    caplog.set_level(logging.INFO, "ottla")
    peer = await broker.connect()
    peer.send(produce_request({"absent": {0: batch(b"x")}}, acks=0), 9)
    assert await peer.is_ended()
    assert reasons(caplog) == [
        "connection ended: a Produce request with acks=0 failed for partition 0 of 'absent': UNKNOWN_TOPIC_OR_PARTITION"
    ]
