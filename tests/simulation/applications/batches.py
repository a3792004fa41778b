"""What the applications with a `Batched` handler have in common."""

from ottla.client import Batched, Retry
from tests.simulation.applications.front import DOOMED
from tests.simulation.model import require


def choose_handler(application, handle):
    """Return a worker's handler. `handle` takes a list of records, and returns None, a `Retry` or an entry for each."""

    async def handle_one(record):
        entries = await handle([record])
        return entries if isinstance(entries, Retry) else entries and entries[0]

    async def handle_batch(records):
        application.checked(_check_batch, application, records, max_records)
        return await handle(records)

    if not application.stage.has_batches or application.world.chance(0.15):
        return handle_one
    max_records, max_wait_ms = application.random.choice((2, 4, 4, 500)), application.random.choice((0, 50, 8000))
    application.trace("takes batches of", max_records, "within", max_wait_ms, "ms")
    return Batched(handle_batch, max_records=max_records, max_wait_ms=max_wait_ms)


def _check_batch(application, records, max_records):
    require(0 < len(records) <= max_records, "wrong batch size", application, len(records), "for", max_records)


def check_offset_order(application, records):
    """Records that an unclean election removes are followed by real ones with the same offsets."""
    last = {}
    for record in records:
        if record.key != DOOMED:
            partition = record.topic, record.partition
            require(record.offset > last.get(partition, -1), "unordered batch", application, *partition, record.offset)
            last[partition] = record.offset
