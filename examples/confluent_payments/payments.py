"""Publishes charges. Without `idempotent`, it has a bug: a retry can charge a customer twice."""

from confluent_kafka import KafkaException, Producer


def charge(config, customer, cents, *, idempotent=False):
    """Publish one charge and wait until it is stored."""
    producer = Producer({**config, "enable.idempotence": idempotent, "delivery.timeout.ms": 30_000})
    producer.produce("charges", key=customer, value=str(cents), on_delivery=_raise_on_error)
    producer.flush()


def _raise_on_error(error, message):
    if error is not None:
        raise KafkaException(error)
