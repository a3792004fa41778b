"""The audit log names the sender of a destructive Jafka request."""

import logging

from tests.server.dialects.jafka.harness import SETTINGS, exchange, frame, text16
from tests.support.wire import on_broker


@on_broker(SETTINGS)
async def test_deleting_a_topic_logs_the_address_of_the_client(broker, caplog):
    caplog.set_level(logging.INFO, "ottla.broker.security.audit")
    await broker.create("t")
    await exchange(broker.running, frame(6, text16("t") + text16("jafka")))
    assert [record.peer for record in caplog.records if record.msg == "topic deleted"] == ["127.0.0.1"]
