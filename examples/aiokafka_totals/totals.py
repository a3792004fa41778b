"""Sums the charges of each customer."""

from aiokafka import AIOKafkaConsumer


async def sum_charges(config, totals):
    """Add every charge to the counter `totals`, until cancelled."""
    options = {"group_id": "totals", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    async with AIOKafkaConsumer("charges", **options, **config) as consumer:
        async for record in consumer:
            totals[record.key.decode()] += int(record.value)
            await consumer.commit()
