"""Stalls and client memory appear in the metrics."""

import asyncio
import time

from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.server.broker.runtime.stalls import STALL_SECONDS
from ottla.server.dialects.kafka.admission import Interceptor
from tests.server.metrics.harness import monitored, scrape
from tests.support.polling import until
from tests.support.wire import broker_at


def burn():
    end = time.thread_time() + 1.2 * STALL_SECONDS
    while time.thread_time() < end:
        pass


class Slow(Interceptor):
    def on_request(self, exchange):
        burn()


def test_a_stall_is_named_after_its_request_or_job(tmp_path, caplog, stall_warnings):
    async def scenario():
        async with monitored(tmp_path) as server, broker_at(server.address) as client:
            server.admission.attach(Slow())
            await client.peer.request(MetadataRequest(topics=[]), 12, client_id="culprit")
            server.timers.call_at(0, burn)
            await until(lambda: "burn stalled" in caplog.text)
            samples = await scrape(server)
            assert samples("ottla_stalls_total", cause="Metadata") == samples("ottla_stalls_total", cause="burn") == [1]
            assert samples("ottla_stall_seconds_total", cause="Metadata")[0] > STALL_SECONDS

    asyncio.run(scenario())
    (warning,) = (record for record in caplog.records if record.getMessage().startswith("Metadata stalled"))
    assert warning.client.endswith(" culprit")


def test_an_incomplete_request_is_counted(tmp_path):
    async def scenario():
        async with monitored(tmp_path) as server, broker_at(server.address) as client:
            client.peer.write((100_000).to_bytes(4) + bytes(1000))
            await until(lambda: server.request_memory.used_bytes)
            assert (await scrape(server))("ottla_client_memory_bytes", use="requests") == [100_004]

    asyncio.run(scenario())
