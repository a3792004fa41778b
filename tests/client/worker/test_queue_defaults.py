"""A queue that nobody has set up skips no job, runs no aborted one, and gives none up."""

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import DeadLetters, ProducerSettings, Skip, sync
from ottla.client.admin import ConfigResource
from ottla.errors import GroupAuthorizationFailed
from tests.client.worker.queues import with_acls

START, ISOLATION, LIMIT = "share.auto.offset.reset", "share.isolation.level", "share.delivery.count.limit"


def work(broker, handler=None, group="g", **options):
    handled = []
    with sync.ShareConsumer(broker.address, group=group) as consumer:
        consumer.subscribe("t")
        consumer.process(handler or (lambda job: handled.append(job.value)), until_end=True, **options)
    return handled


def transact(broker, value, *, commits):
    with sync.Producer(broker.address, settings=ProducerSettings(transactional_id="s")) as producer:
        producer.begin_transaction()
        producer.send("t", value)
        producer.commit_transaction() if commits else producer.abort_transaction()


def configure(broker, settings, group="g"):
    with sync.Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource.group(group): settings})


def restrict(broker):
    """Leave the permissions of the manual. Any ACL on a resource ends its default permission."""
    granted = [(Operation.READ, Resource.GROUP, "g"), (Operation.DESCRIBE_CONFIGS, Resource.GROUP, "g")]
    granted += [(Operation.READ, Resource.TOPIC, "t"), (Operation.WRITE, Resource.TOPIC, "t")]
    with sync.Admin(broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", *one) for one in granted])


def fail(job):
    raise ConnectionRefusedError


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.ottla(brokers=3))])
def test_a_new_queue_runs_the_waiting_jobs_except_for_aborted_ones(ottla_broker, caplog, nodes):
    ottla_broker.create_topic("t", partitions=nodes)
    ottla_broker.produce("t", "plain")
    transact(ottla_broker, b"aborted", commits=False)
    transact(ottla_broker, b"committed", commits=True)
    assert sorted(work(ottla_broker)) == [b"committed", b"plain"]
    assert ottla_broker.topics() == ["t"]
    assert not caplog.messages


def test_a_groups_own_settings_stay(ottla_broker):
    ottla_broker.produce("t", "old")
    configure(ottla_broker, {START: "latest", ISOLATION: "read_uncommitted"})
    assert work(ottla_broker) == []
    transact(ottla_broker, b"aborted", commits=False)
    assert work(ottla_broker) == [b"aborted"]


@with_acls
def test_a_worker_without_the_permission_stops_before_it_would_skip_jobs(ottla_broker):
    ottla_broker.produce("t", "waiting")
    restrict(ottla_broker)
    for _ in range(2):  # the first start must not have given the group a position
        with pytest.raises(GroupAuthorizationFailed, match=f"`ottla configs set group g {START}=earliest"):
            work(ottla_broker)


@with_acls
@pytest.mark.parametrize("is_required", [False, True])
def test_a_worker_without_the_permission_runs_where_no_harm_is_near(ottla_broker, caplog, is_required):
    ottla_broker.create_topic("t", configs={"ottla.required.groups": "g,other" if is_required else ""})
    restrict(ottla_broker)
    if not is_required:
        assert work(ottla_broker) == []
    ottla_broker.produce("t", "job")
    assert work(ottla_broker) == [b"job"]
    assert not caplog.messages


@with_acls
def test_a_reader_is_told_only_which_of_its_own_groups_a_topic_requires(ottla_broker):
    ottla_broker.create_topic("t", configs={"ottla.required.groups": "g,other"})
    restrict(ottla_broker)
    topic = ConfigResource.topic("t")
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:somebody", Operation.READ, Resource.GROUP, "other")])
        (setting,) = admin.describe_configs([topic], ["ottla.required.groups"])[topic].values()
    assert (setting.value, setting.synonyms) == ("g", ())


@with_acls
def test_restarts_that_stop_at_a_transaction_use_up_no_deliveries(ottla_broker):
    configure(ottla_broker, {START: "earliest", LIMIT: "2"})
    transact(ottla_broker, b"committed", commits=True)
    restrict(ottla_broker)
    for _ in range(3):
        with pytest.raises(GroupAuthorizationFailed, match=f"`ottla configs set group g {ISOLATION}=read_committed`"):
            work(ottla_broker)
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", Operation.ALTER_CONFIGS, Resource.GROUP, "g")])
    assert work(ottla_broker) == [b"committed"]


@with_acls
def test_a_worker_that_cannot_read_its_groups_settings_claims_nothing_about_them(ottla_broker):
    configure(ottla_broker, {START: "earliest", ISOLATION: "read_committed"})
    ottla_broker.create_topic("t")
    assert work(ottla_broker) == []
    transact(ottla_broker, b"committed", commits=True)
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", Operation.READ, Resource.GROUP, "g")])
        with pytest.raises(GroupAuthorizationFailed, match=r"cannot tell whether .* run `ottla acls add USER describe"):
            work(ottla_broker)
        admin.acls.create([Acl("User:ANONYMOUS", Operation.DESCRIBE_CONFIGS, Resource.GROUP, "g")])
    assert work(ottla_broker) == [b"committed"]


@with_acls
@pytest.mark.parametrize("commits", [True, False])
def test_a_running_member_looks_up_the_transaction_of_a_last_delivery(ottla_broker, commits):
    ottla_broker.create_topic("t")
    configure(ottla_broker, {LIMIT: "2"})
    restrict(ottla_broker)
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        assert work(ottla_broker) == []
        ottla_broker.produce("t", "first")
        consumer.accept(consumer.next_record())
        transact(ottla_broker, b"in a transaction", commits=commits)
        with pytest.raises(GroupAuthorizationFailed, match=ISOLATION):
            consumer.next_record()
        ottla_broker.produce("t", "last")
        assert consumer.next_record().value == (b"in a transaction" if commits else b"last")


@with_acls
def test_a_running_member_does_not_discard_a_last_delivery_whose_transaction_is_open(ottla_broker, monkeypatch):
    monkeypatch.setattr("ottla.client.share.group_setup.OPEN_TRANSACTION_MS", 10)
    ottla_broker.create_topic("t")
    configure(ottla_broker, {LIMIT: "2"})
    restrict(ottla_broker)
    producer = sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="s"))
    with producer, sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        assert work(ottla_broker) == []
        ottla_broker.produce("t", "first")
        consumer.accept(consumer.next_record())
        producer.begin_transaction()
        producer.send("t", b"undecided")
        with pytest.raises(GroupAuthorizationFailed, match=ISOLATION):
            consumer.next_record()
        ottla_broker.produce("t", "last")  # a member that has discarded the job would return this one
        with pytest.raises(GroupAuthorizationFailed, match=ISOLATION):
            consumer.next_record()
        producer.commit_transaction()


@pytest.mark.ottla({"auto.create.topics.enable": False})
@pytest.mark.parametrize(("group", "topic"), [("g", "g.dead"), ("mail workers/1", "mail_workers_1.dead")])
def test_a_last_delivery_is_saved_without_on_error(ottla_broker, group, topic):
    ottla_broker.create_topic("t")
    ottla_broker.produce("t", "job")
    configure(ottla_broker, {LIMIT: "2"}, group)
    for topics in (["t"], [topic, "t"]):
        with pytest.raises(ConnectionRefusedError):
            work(ottla_broker, fail, group)
        assert sorted(ottla_broker.topics()) == topics
    ottla_broker.advance(8 * 86400)
    replayed = []
    with sync.Consumer(ottla_broker.address, group=group) as consumer:
        consumer.replay(lambda job: replayed.append(job.value), DeadLetters(topic))
    assert replayed == [b"job"]


def test_a_last_delivery_that_on_error_skips_is_not_replayed(ottla_broker):
    ottla_broker.produce("t", "job")
    configure(ottla_broker, {LIMIT: "2"})
    with pytest.raises(ConnectionRefusedError):
        work(ottla_broker, fail)
    work(ottla_broker, fail, on_error=lambda _: Skip())
    with sync.Consumer(ottla_broker.address, group="g") as consumer:
        assert consumer.replay(fail, DeadLetters("g.dead", max_attempts=1)) == (0, 0)
