"""A dead-letter topic that nobody has created keeps its letters, if the broker would have created it anyway."""

from contextlib import ExitStack

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import ClusterSettings, DeadLetters, ProducerSettings, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.errors import GroupAuthorizationFailed, UnknownTopicOrPartition

KINDS = ["process", "transform", "queue"]
FOR_EVER, ONE_WEEK = "-1", "604800000"


def refuse(_):
    raise LookupError("no such customer")


def run(broker, kind="process", handler=refuse, **settings):
    """Add a record to topic `t`, and run a worker to the end."""
    if "t" not in broker.topics():
        broker.create_topic("t")
    broker.produce("t", "bad")
    with sync.Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource(ResourceType.GROUP, "g"): {"share.auto.offset.reset": "earliest"}})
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
def test_the_first_letter_creates_a_topic_whose_letters_never_expire(ottla_broker, kind):
    run(ottla_broker, kind)
    ottla_broker.advance(8 * 86400)
    assert [letter.value for letter in ottla_broker.records("dead")] == [b"bad"]
    assert ottla_broker.leader("dead", 2) >= 0


def test_a_worker_without_letters_creates_no_topic(ottla_broker):
    run(ottla_broker, handler=lambda _: None)
    assert "dead" not in ottla_broker.topics()


def test_an_existing_topic_keeps_its_retention(ottla_broker):
    ottla_broker.create_topic("dead")
    run(ottla_broker)
    assert retention_of(ottla_broker, "dead") == ONE_WEEK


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
@pytest.mark.parametrize(
    "client_allows",
    [pytest.param(None, marks=pytest.mark.ottla({"auto.create.topics.enable": False})), False],
    ids=["broker forbids", "client forbids"],
)
def test_no_topic_is_created_where_a_lookup_would_create_none(ottla_broker, client_allows):
    with pytest.raises(UnknownTopicOrPartition):
        run(ottla_broker, allow_auto_create_topics=client_allows, api_timeout_ms=3000)
    assert "dead" not in ottla_broker.topics()


@pytest.mark.ottla(
    {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": True,
    }
)
def test_a_worker_that_may_not_read_the_brokers_settings_leaves_the_creation_to_the_broker(ottla_broker, caplog):
    with sync.Admin(ottla_broker.address) as admin:  # any ACL on the cluster ends the default permission
        admin.acls.create([Acl("User:ANONYMOUS", Operation.DESCRIBE, Resource.CLUSTER, "kafka-cluster")])
    run(ottla_broker)
    assert (len(ottla_broker.records("dead")), retention_of(ottla_broker, "dead")) == (1, ONE_WEEK)
    assert caplog.text.count("cannot create it with retention.ms=-1") == 1


@pytest.mark.ottla(
    {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": True,
    }
)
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
    assert ([job.delivery_count for job in jobs], "dead" in ottla_broker.topics()) == ([2], False)
