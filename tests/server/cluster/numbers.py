"""A librdkafka load whose every record can be verified."""

import multiprocessing
import time
from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition

from tests.server.cluster.recommended import recommended_settings

TOPIC = "numbers"
NUMBERED_PARTITIONS = 6
BURST = 1000
"""Records per partition, three times a second: enough to need the store as well as the database."""
WAIT_SECONDS = 90
PROCESSES = multiprocessing.get_context("spawn")
CLIENT = {"log_level": 0, **recommended_settings("librdkafka")}


class Numbers:
    """Writes 0, 1, 2 and so on to every partition, so that each record's value must equal its offset."""

    def __init__(self, bulk_value_bytes=200):
        """`bulk_value_bytes` is the size of the values in partition 0."""
        self._value_bytes = [bulk_value_bytes] + [200] * (NUMBERED_PARTITIONS - 1)
        self._sent = PROCESSES.RawValue("q")
        self.should_stop, self.is_complete = PROCESSES.Event(), PROCESSES.Event()

    @property
    def sent(self):
        return self._sent.value

    def write(self, addresses):
        failures = []
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: failures.append(error)}
        producer = Producer({**CLIENT, **reports, "bootstrap.servers": addresses, "enable.idempotence": True})
        try:
            while not self.should_stop.wait(0.3):
                if len(producer) < 10 * BURST * NUMBERED_PARTITIONS:
                    for partition, size_bytes in enumerate(self._value_bytes):
                        for number in range(self.sent, self.sent + BURST):
                            producer.produce(TOPIC, b"%*d" % (size_bytes, number), partition=partition)
                    self._sent.value += BURST
                producer.poll(0)
            assert (producer.flush(WAIT_SECONDS), failures[:3]) == (0, [])
        finally:
            self.is_complete.set()

    def verify(self, addresses):
        settings = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True}
        partitions = [TopicPartition(TOPIC, number, 0) for number in range(NUMBERED_PARTITIONS)]
        positions, progressed_at = [0] * NUMBERED_PARTITIONS, time.monotonic()
        with closing(Consumer({**CLIENT, **settings, "bootstrap.servers": addresses})) as consumer:
            consumer.assign(partitions)
            while not self.is_complete.is_set() or min(positions) < self.sent:
                assert time.monotonic() - progressed_at < WAIT_SECONDS, f"stuck at {positions} of {self.sent}"
                for record in consumer.consume(10_000, 0.1):
                    assert not record.error()
                    assert int(record.value()) == record.offset() == positions[record.partition()]
                    positions[record.partition()] += 1
                    progressed_at = time.monotonic()
            assert {consumer.get_watermark_offsets(one, WAIT_SECONDS) for one in partitions} == {(0, self.sent)}


def spawn(cleanup, work, *arguments):
    """Run a client in its own process, where it cannot slow down the proxies."""
    process = PROCESSES.Process(target=work, args=arguments, daemon=True)
    process.start()
    cleanup.callback(process.kill)
    return process
