"""A dead-letter topic keeps its letters, unless somebody has given it a limit."""

from contextlib import ExitStack

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import ClusterSettings, DeadLetters, ProducerSettings, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.errors import GroupAuthorizationFailed, TopicAuthorizationFailed, UnknownTopicOrPartition
from tests.client.worker.queues import with_acls

KINDS = ["process", "transform", "queue"]
FOR_EVER, ONE_WEEK = "-1", "604800000"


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


def retention_of(broker, topic):
    resource = ConfigResource.topic(topic)
    with sync.Admin(broker.address) as admin:
        return admin.describe_configs([resource])[resource]["retention.ms"].value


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
