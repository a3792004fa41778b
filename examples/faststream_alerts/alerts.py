"""Raises an alert for every large charge."""

from faststream.kafka import KafkaBroker

LIMIT_CENTS = 10_000


def create_service(address):
    service = KafkaBroker(address, enable_idempotence=True)  # or a retry could raise an alert twice
    alerts = service.publisher("alerts")

    @service.subscriber("charges", group_id="alerts", auto_offset_reset="earliest")
    async def check(customer: str, cents: int):
        if cents > LIMIT_CENTS:
            await alerts.publish(f"{customer} was charged {cents} cents")

    return service
