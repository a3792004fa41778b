"""The callbacks of deliveries."""

import asyncio

import pytest

from ottla.client import Delivery
from ottla.common.protocol.apis import ApiKey
from ottla.errors import (
    TopicAuthorizationFailed,
)
from tests.client.scripted import (
    TOPIC,
    ScriptedCluster,
    refuse,
)
from tests.client.scripted_producer import a_producer


def test_a_done_callback_does_not_hide_the_error_from_flush() -> None:
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, refuse(TopicAuthorizationFailed))

    async def work() -> None:
        async with a_producer() as producer:
            delivery = await producer.enqueue(TOPIC, b"x")
            told: list[Delivery] = []
            delivery.add_done_callback(told.append)
            with pytest.raises(TopicAuthorizationFailed):
                await producer.flush()
            await asyncio.sleep(0)
            assert told == [delivery]
            delivery.add_done_callback(told.append)
            await asyncio.sleep(0)
            assert told == [delivery, delivery]

    cluster.run(work)
