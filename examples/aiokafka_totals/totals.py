"""Sums the charges of each customer.

The totals are only in memory, so a restart of this program loses them, while its group continues after those charges.
A real service would store each charge before it commits.
"""

from aiokafka import AIOKafkaConsumer


async def sum_charges(config, totals):
    """Add every charge to the counter `totals`, until cancelled."""
    options = {"group_id": "totals", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    async with AIOKafkaConsumer("charges", **options, **config) as consumer:
        async for record in consumer:
            totals[record.key.decode()] += int(record.value)
            await consumer.commit()
