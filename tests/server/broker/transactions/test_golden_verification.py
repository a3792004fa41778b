"""Golden batches outside any transaction. Kafka's log rejects the transactional ones; here the broker does."""

import struct

import pytest

from ottla.common.records.batch import RecordBatch
from tests.server.storage.harness import golden_lines
from tests.support.transactions import KIP_98, WireProducer, find_coordinators, retrying
from tests.support.wire import on_broker, produce_request, sign

PRODUCER_ID_AT = 43
VERSION = 10
"""Later versions of Produce report TRANSACTION_ABORTABLE, or add the partition to the transaction."""
CASES = {case["id"]: [case] for case in golden_lines("verdicts") if case.get("transactionVerification")} | {
    case["id"]: [step for step in case["steps"] if step["origin"] == "CLIENT"]
    for case in golden_lines("sequences")
    if "verification on" in case["note"]
}


@pytest.mark.slow
@pytest.mark.parametrize("steps", CASES.values(), ids=CASES)
@on_broker({"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"})
async def test_unverified_batches_get_the_verdict_of_kafka(broker, steps):
    await broker.create("t")
    await broker.append("t", b"the recorded logs are not empty")
    await retrying(find_coordinators, broker)
    producer = await retrying(WireProducer(broker, KIP_98).init)
    for step in steps:
        records = bytearray.fromhex(step["hex"])
        struct.pack_into(">qh", records, PRODUCER_ID_AT, *producer.identity)
        transactional_id = producer.transactional_id if RecordBatch(sign(records)).is_transactional else None
        before = await broker.bounds("t")
        request = produce_request({"t": {0: sign(records)}}, transactional_id=transactional_id)
        response = await broker.request(request, VERSION)
        assert response.responses[0].partition_responses[0].error_code == step.get("errorCode", 0)
        assert (await broker.bounds("t") != before) == (step["verdict"] == "ok")
