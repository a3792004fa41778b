"""Sums the charges of each customer.

The totals are only in memory, so a restart of this program loses them, while its group continues after those charges.
A real service would store each charge before it commits.
"""

from contextlib import suppress

from aiokafka import AIOKafkaConsumer
from aiokafka.errors import CommitFailedError


async def sum_charges(config, totals):
    """Add every charge to the counter `totals`, until cancelled."""
    options = {"group_id": "totals", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    added = {}  # the last offset of each partition that is in the totals
    async with AIOKafkaConsumer("charges", **options, **config) as consumer:
        async for record in consumer:
            if record.offset > added.get(record.partition, -1):
                totals[record.key.decode()] += int(record.value)
                added[record.partition] = record.offset
            with suppress(CommitFailedError):  # the group has rebalanced, and will deliver the record again
                await consumer.commit()
