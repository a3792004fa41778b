"""A dead-letter topic keeps its letters, unless somebody has given it a limit."""

import random
from contextlib import ExitStack

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import ClusterSettings, DeadLetters, ProducerSettings, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.errors import GroupAuthorizationFailed, TopicAuthorizationFailed, UnknownTopicOrPartition
from tests.client.worker.queues import with_acls

KINDS = ["process", "transform", "queue"]
FOR_EVER, ONE_WEEK = "-1", "604800000"
DEFAULT_SIZE_LIMIT = 1_048_588


def refuse(_):
    raise LookupError("no such customer")


def run(broker, kind="process", handler=refuse, **settings):
    """Add a record to topic `t`, and run a worker to the end."""
    if "t" not in broker.topics():
        broker.create_topic("t")
    broker.produce("t", "bad")
    cluster = ClusterSettings(**settings)
    options = {"on_error": DeadLetters("dead", bad=LookupError), "until_end": True}
    with ExitStack() as stack:
        if kind == "queue":
            consumer = stack.enter_context(sync.ShareConsumer(broker.address, group="g", cluster=cluster))
        else:
            reading = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
            consumer = stack.enter_context(sync.Consumer(broker.address, group="g", cluster=cluster, **reading))
        consumer.subscribe("t")
        if kind == "transform":
            producer = sync.Producer(broker.address, settings=ProducerSettings(transactional_id="s"), cluster=cluster)
            consumer.transform(handler, stack.enter_context(producer), **options)
        else:
            consumer.process(handler, **options)


def setting_of(broker, topic, name):
    resource = ConfigResource.topic(topic)
    with sync.Admin(broker.address) as admin:
        return admin.describe_configs([resource])[resource][name].value


def retention_of(broker, topic):
    return setting_of(broker, topic, "retention.ms")


def size_limit_of(broker, topic="dead"):
    return int(setting_of(broker, topic, "max.message.bytes"))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("limit", "expected"), [(6_000_000, 6_010_240), (500, 1_058_828), (2**31 - 1, 2**31 - 1)])
def test_a_new_topic_has_room_for_the_largest_record_of_the_input(ottla_broker, kind, limit, expected):
    ottla_broker.create_topic("t", configs={"max.message.bytes": str(limit)})
    ottla_broker.create_topic("other", configs={"max.message.bytes": "9000000"})
    run(ottla_broker, kind)
    assert size_limit_of(ottla_broker) == expected


@pytest.mark.parametrize("choice", ["pattern", "assignment"])
def test_a_large_bad_record_of_any_input_is_stored(ottla_broker, choice):
    ottla_broker.create_topic("t1")
    ottla_broker.create_topic("t2", configs={"max.message.bytes": "3000000"})
    ottla_broker.produce("t2", large := random.Random(1).randbytes(2_000_000))
    with sync.Consumer(ottla_broker.address, group="g", cluster=ClusterSettings(api_timeout_ms=10_000)) as consumer:
        if choice == "pattern":
            consumer.subscribe(pattern="t.")
        else:
            consumer.assign_topics("t1", "t2")
        consumer.process(refuse, on_error=DeadLetters("dead", bad=LookupError), until_end=True)
    assert [letter.value for letter in ottla_broker.records("dead")] == [large]


def test_an_existing_topic_keeps_its_size_limit(ottla_broker):
    ottla_broker.create_topic("t", configs={"max.message.bytes": "6000000"})
    ottla_broker.create_topic("dead")
    run(ottla_broker)
    assert size_limit_of(ottla_broker) == DEFAULT_SIZE_LIMIT


@with_acls
def test_a_worker_that_may_not_read_the_inputs_settings_creates_the_topic_with_the_default_size(ottla_broker):
    ottla_broker.create_topic("t", configs={"max.message.bytes": "6000000"})
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", Operation.READ, Resource.TOPIC, "t")])
    run(ottla_broker)
    assert (size_limit_of(ottla_broker), retention_of(ottla_broker, "dead")) == (DEFAULT_SIZE_LIMIT, FOR_EVER)


def test_a_size_that_the_broker_refuses_is_left_out(ottla_broker, monkeypatch, caplog):
    monkeypatch.setattr("ottla.client.worker.letters.topic.HEADERS_BYTES", -2_000_000)  # the limit becomes invalid
    run(ottla_broker, handler=lambda _: None)
    assert (size_limit_of(ottla_broker), retention_of(ottla_broker, "dead")) == (DEFAULT_SIZE_LIMIT, FOR_EVER)
    assert not caplog.records


@pytest.mark.ottla({"num.partitions": 3})
@pytest.mark.parametrize("kind", KINDS)
def test_a_worker_creates_a_topic_whose_letters_never_expire(ottla_broker, kind):
    run(ottla_broker, kind)
    ottla_broker.advance(8 * 86400)
    assert [letter.value for letter in ottla_broker.records("dead")] == [b"bad"]
    assert ottla_broker.leader("dead", 2) >= 0


@pytest.mark.ottla({"auto.create.topics.enable": False})
def test_a_worker_creates_the_topic_before_its_first_letter(ottla_broker):
    run(ottla_broker, handler=lambda _: None)
    assert retention_of(ottla_broker, "dead") == FOR_EVER


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("configs", "expected"), [({}, FOR_EVER), ({"retention.ms": ONE_WEEK}, ONE_WEEK)])
def test_only_the_brokers_default_retention_is_lifted(ottla_broker, kind, configs, expected):
    ottla_broker.create_topic("dead", configs=configs)
    run(ottla_broker, kind)
    assert retention_of(ottla_broker, "dead") == expected


@with_acls
@pytest.mark.parametrize("kind", KINDS)
def test_a_worker_that_sees_the_default_retention_and_may_not_lift_it_does_not_start(ottla_broker, kind):
    ottla_broker.create_topic("dead")
    with sync.Admin(ottla_broker.address) as admin:
        granted = (Operation.WRITE, Operation.DESCRIBE_CONFIGS)
        admin.acls.create([Acl("User:ANONYMOUS", operation, Resource.TOPIC, "dead") for operation in granted])
    handled = []
    with pytest.raises(TopicAuthorizationFailed, match=r"`ottla configs set topic dead retention\.ms=-1`"):
        run(ottla_broker, kind, handled.append)
    assert not handled


@with_acls
def test_a_worker_that_may_only_write_letters_starts(ottla_broker):
    ottla_broker.create_topic("dead")
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", Operation.WRITE, Resource.TOPIC, "dead")])
    run(ottla_broker)
    assert len(ottla_broker.records("dead")) == 1


def test_a_topic_that_is_deleted_under_a_worker_is_created_again_without_expiry(ottla_broker):
    def handle(record):
        if record.offset == 1:
            with sync.Admin(ottla_broker.address) as admin:
                admin.delete_topic("dead")
        refuse(record)

    ottla_broker.produce("t", "bad")
    run(ottla_broker, handler=handle)
    assert (len(ottla_broker.records("dead")), retention_of(ottla_broker, "dead")) == (1, FOR_EVER)
    assert size_limit_of(ottla_broker) > DEFAULT_SIZE_LIMIT


@pytest.mark.slow
def test_no_topic_is_created_if_the_clients_settings_forbid_that(ottla_broker):
    with pytest.raises(UnknownTopicOrPartition):
        run(ottla_broker, allow_auto_create_topics=False, api_timeout_ms=3000)
    assert "dead" not in ottla_broker.topics()


@with_acls
def test_a_worker_that_may_not_read_the_brokers_settings_creates_the_topic_too(ottla_broker):
    with sync.Admin(ottla_broker.address) as admin:  # any ACL on the cluster ends the default permission
        admin.acls.create([Acl("User:ANONYMOUS", Operation.DESCRIBE, Resource.CLUSTER, "kafka-cluster")])
    run(ottla_broker)
    assert (len(ottla_broker.records("dead")), retention_of(ottla_broker, "dead")) == (1, FOR_EVER)


@with_acls
def test_a_worker_that_may_only_consume_stores_no_letter_for_a_second_delivery(ottla_broker):
    ottla_broker.create_topic("t", configs={"ottla.required.groups": "g"})
    ottla_broker.produce("t", "job")
    own, foreign = (ConfigResource(ResourceType.GROUP, name) for name in ("g", "other"))
    with sync.Admin(ottla_broker.address) as admin:  # any ACL on a group ends the default permission
        admin.acls.create([Acl("User:ANONYMOUS", Operation.READ, Resource.GROUP, "g")])
        admin.acls.create([Acl("User:ANONYMOUS", Operation.DESCRIBE, Resource.GROUP, "other")])
        limit = "share.delivery.count.limit"
        for resource, names in [(foreign, [limit]), (own, None), (own, [limit, "share.isolation.level"])]:
            assert isinstance(admin.describe_configs([resource], names)[resource], GroupAuthorizationFailed)

    jobs = []
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.release(consumer.next_record())
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(jobs.append, on_error=DeadLetters("dead", bad=LookupError), until_end=True)
    assert ([job.delivery_count for job in jobs], ottla_broker.records("dead")) == ([2], [])
