"""`ShareConsumer.process` in real processes, on Ottla, on a cluster and on Apache Kafka. `-s` shows the counts."""

import re
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress

import pytest

from ottla.client import DeadLetters, ProducerSettings, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.errors import TopicAlreadyExists
from ottla.model import TopicPartition
from tests.interop.brokers import KafkaBroker, KafkaCluster
from tests.interop.deployments import KINDS, running
from tests.interop.share import queue_worker
from tests.interop.share.conftest import QUICK
from tests.server.cluster.brokers import Cluster
from tests.support.polling import wait_until
from tests.support.process import ServerProcess

pytestmark = pytest.mark.soak

LOCK_SECONDS = 6
SETTINGS = (
    *QUICK,
    f"group.share.record.lock.duration.ms={LOCK_SECONDS * 1000}",
    "group.share.min.session.timeout.ms=8000",
    "group.share.session.timeout.ms=8000",
    "transaction.state.log.num.partitions=1",
)
CONCURRENCY = 4


@pytest.fixture(scope="module", params=KINDS)
def brokers(request, tmp_path_factory):
    with running(request.param, tmp_path_factory.mktemp("brokers"), *SETTINGS) as started:
        yield started


@pytest.fixture
def queue(brokers, topic, tmp_path):
    with Queue(getattr(brokers, "addresses", brokers.address), topic, tmp_path) as made:
        yield made


class Queue(ExitStack):
    """A topic of numbered jobs, and the workers of the group with the same name."""

    def __init__(self, address, topic, folder):
        super().__init__()
        self.address, self.topic, self.folder = address, topic, folder
        self.gate = folder / "outage"
        self.workers = []
        self.sent = 0
        self.admin = self.enter_context(sync.Admin(address))
        self.producer = self.enter_context(sync.Producer(address))

    def create(self, partitions=3, *, reset="earliest", replicas=1, **settings):
        self.partitions = partitions
        self.admin.create_topic(self.topic, partitions=partitions, replication_factor=replicas)
        settings = {f"share.{name.replace('_', '.')}": value for name, value in settings.items()}
        group = ConfigResource(ResourceType.GROUP, self.topic)
        self.admin.alter_configs({group: {"share.auto.offset.reset": reset, **settings}})

    def send(self, jobs, seconds=0.02, *, partition=None, producer=None):
        producer = producer or self.producer
        for number in range(self.sent, self.sent + jobs):
            index = number % self.partitions if partition is None else partition
            producer.enqueue(self.topic, f"{number} {seconds}", partition=index)
        producer.flush()
        self.sent += jobs

    @contextmanager
    def fed(self, seconds=0.1, *, pause=0.1):
        """Keep writing jobs during the block."""

        def feed():
            while not is_over.wait(pause):
                self.send(3, seconds)

        is_over, feeder = threading.Event(), threading.Thread(target=feed)
        feeder.start()
        try:
            yield
        finally:
            is_over.set()
            feeder.join()

    def start(self, concurrency=CONCURRENCY, *, client=None, until_end=False):
        """The workers use the two clients in turn."""
        client = client or ("asyncio", "blocking")[len(self.workers) % 2]
        arguments = [self.address, self.topic, client, concurrency, self.gate, "until_end" * until_end]
        log = self.folder / f"{len(self.workers)}.log"
        self.workers.append(self.enter_context(ServerProcess([sys.executable, queue_worker.__file__, *arguments], log)))
        return self.workers[-1]

    def events(self, kind, *workers):
        """Return the number and the delivery count of each such line."""
        output = "".join(worker.output for worker in workers or self.workers)
        return [(int(number), int(delivery)) for number, delivery in re.findall(rf"(?m)^{kind} (\d+) (\d+)$", output)]

    def done(self):
        return Counter(number for number, _ in self.events("done"))

    def warnings(self):
        lines = (line for worker in self.workers for line in worker.output.splitlines())
        return [line for line in lines if not re.fullmatch(r"\w+ \d+ \d+", line)]

    def wait_for(self, kind, worker, jobs=1):
        """Wait for further lines of a worker."""
        before = len(self.events(kind, worker))
        worker.wait_until(lambda: len(self.events(kind, worker)) >= before + jobs, f"{jobs} times {kind}")

    def catch_up(self):
        wanted = set(range(self.sent))
        wait_until(lambda: wanted <= set(self.done()), lambda: f"{wanted - set(self.done())} {self.warnings()}")

    def lag(self):
        return sum(one.lag or 0 for one in self.admin.share_groups.offsets(self.topic).values())

    def replay(self):
        """Return the numbers of the jobs that a replay finds."""
        letters = []
        with sync.Consumer(self.address, group=self.topic) as consumer:
            consumer.replay(letters.append, DeadLetters(f"{self.topic}.dead"))
        return [int(letter.value.split()[0]) for letter in letters]

    def wait_for_exit(self, *workers):
        for worker in workers:
            wait_until(lambda worker=worker: not worker.is_running, lambda: f"the end; {self.warnings()}", seconds=50)
            assert worker.process.returncode == 0, worker.output

    def finish(self):
        """Check that each job is done and accepted, stop the workers, and return how many jobs were started again."""
        self.catch_up()
        wait_until(lambda: self.lag() == 0, "all jobs are accepted")
        for worker in self.workers:
            assert worker.stop() in {0, -signal.SIGKILL}, worker.output
        repeats = len(self.events("start")) - self.sent
        print(f"\n{self.topic}: {self.sent} sent, {len(self.done())} done, {repeats} repeated")
        assert sorted(self.done()) == [*range(self.sent)]
        return repeats


def test_scaling_up_and_down_repeats_no_job(queue):
    queue.create()
    with queue.fed():
        for number in range(5):
            queue.wait_for("done", queue.start(), 5)
            if number >= 2:
                assert queue.workers[number - 2].stop() == 0
        assert queue.workers[3].stop() == 0
    assert (queue.finish(), queue.warnings()) == (0, [])


def test_a_kill_repeats_only_the_jobs_of_that_worker(queue):
    queue.create()
    with queue.fed(0.2):
        queue.start()
        for _ in range(3):
            queue.wait_for("start", victim := queue.start(), 6)
            victim.kill()
    assert queue.finish() <= 3 * 2 * CONCURRENCY  # the running jobs, and those whose acknowledgement was on its way


def test_a_job_may_be_longer_than_its_lock_also_during_a_stop(queue):
    queue.create(1)
    queue.send(CONCURRENCY, 2.2 * LOCK_SECONDS)
    first, second = queue.start(2), queue.start(2)
    wait_until(lambda: len(queue.events("start")) == CONCURRENCY)
    queue.start()
    assert first.stop() == second.stop() == 0
    assert (queue.finish(), queue.warnings()) == (0, [])


def test_a_worker_that_pauses_beyond_the_lock_says_so_and_goes_on(queue):
    queue.create(1)
    queue.send(CONCURRENCY, 3)
    paused = queue.start()
    wait_until(lambda: len(queue.events("start")) == CONCURRENCY)
    paused.process.send_signal(signal.SIGSTOP)
    other = queue.start()
    queue.catch_up()
    paused.process.send_signal(signal.SIGCONT)
    paused.wait_for_output("jobs may be delivered again: lost the lock of")
    assert other.stop() == 0
    queue.send(20)
    assert queue.finish() == CONCURRENCY


def test_an_outage_of_a_dependency_uses_no_delivery_attempt(queue):
    queue.create()
    queue.gate.touch()
    queue.send(300)
    for worker in [queue.start(), queue.start()]:
        queue.wait_for("failed", worker)
    time.sleep(2 * LOCK_SECONDS)  # real brokers have no clock to move
    queue.gate.unlink()
    assert queue.finish() == 0
    assert {delivery for _, delivery in queue.events("failed") + queue.events("done")} == {1}


@pytest.mark.parametrize("ending", ["restart", "kill"])
def test_a_restart_of_the_broker_loses_no_job(queue, brokers, ending):
    queue.create()
    queue.send(300, 0.2)
    for worker in [queue.start(), queue.start()]:
        queue.wait_for("done", worker, 5)
    getattr(brokers, ending)()
    if ending == "kill":
        brokers.start()
    queue.send(30)
    repeats = queue.finish()
    assert repeats == 0 or any("jobs may be delivered again" in line for line in queue.warnings())


# ---- last deliveries


@pytest.mark.parametrize("limit", [2, 5])
def test_a_job_that_kills_its_worker_loses_neither_itself_nor_the_jobs_that_wait_for_a_retry(queue, limit):
    queue.create(1, delivery_count_limit=str(limit))
    queue.admin.create_topic(f"{queue.topic}.dead", partitions=3)
    queue.gate.touch()
    queue.send(10)
    queue.send(1, "kill")
    queue.send(3)
    for _ in range(limit):
        worker = queue.start(16)
        wait_until(lambda worker=worker: not worker.is_running, "the job kills its worker")
    queue.gate.unlink()
    queue.wait_for_exit(queue.start(16, until_end=True))
    assert sorted([*queue.done(), *queue.replay()]) == [*range(queue.sent)]


@pytest.mark.timeout(300)
def test_restarts_of_the_broker_lose_no_job_that_waits_for_a_retry(queue, brokers):
    queue.create(1, delivery_count_limit="2")
    queue.admin.create_topic(f"{queue.topic}.dead", partitions=1)
    queue.gate.touch()
    queue.send(5)
    worker = queue.start()
    wait_until(lambda: len(dict(queue.events("failed"))) == queue.sent, "each job has failed")
    for _ in range(2):
        brokers.restart()
        time.sleep(LOCK_SECONDS)  # the jobs are delivered again meanwhile, unless the broker has given them up
    queue.gate.unlink()
    offsets = queue.admin.share_groups.offsets  # `queue.lag` would take an unknown lag for 0
    wait_until(lambda: [one.lag for one in offsets(queue.topic).values()] == [0], "no job is waiting")
    assert worker.stop() == 0
    assert {*queue.done(), *queue.replay()} == set(range(queue.sent))


# ---- until_end


def test_until_end_in_a_new_group_at_the_end_returns(queue, brokers):
    """Kafka forgets the position when the group is empty, since nothing has been acknowledged."""
    queue.create(reset="latest")
    queue.send(5, partition=0)
    queue.wait_for_exit(queue.start(until_end=True), queue.start(until_end=True))
    queue.send(6)
    queue.wait_for_exit(queue.start(until_end=True))
    expected = [] if isinstance(brokers, KafkaBroker) else [*range(5, 11)]
    assert (sorted(queue.done().elements()), queue.warnings()) == (expected, [])


def test_until_end_waits_for_the_first_job_of_another_worker(queue):
    """Kafka has stored no start offset yet, just as for a group that has nothing to do."""
    queue.create(1)
    queue.send(1, 8)
    queue.wait_for("start", queue.start(1))
    queue.wait_for_exit(queue.start(until_end=True))
    assert queue.done() == {0: 1}


@pytest.mark.parametrize("concurrency", [1, 16])
def test_until_end_passes_markers_and_aborted_records(queue, concurrency):
    queue.create(2, isolation_level="read_committed")
    with sync.Producer(queue.address, settings=ProducerSettings(transactional_id=queue.topic)) as producer:
        for is_aborted, partition in [(False, 0), (True, 0), (False, 0), (True, 0), (True, 1)]:
            with suppress(InterruptedError), producer.transaction():
                queue.send(3, partition=partition, producer=producer)
                if is_aborted:
                    raise InterruptedError
    queue.wait_for_exit(queue.start(concurrency, until_end=True))
    assert (sorted(queue.done().elements()), queue.warnings()) == ([0, 1, 2, 6, 7, 8], [])


@pytest.mark.parametrize("deleted", ["records", "topic", "topic_created_again"])
def test_until_end_does_not_wait_for_deleted_jobs(queue, deleted):
    queue.create(1)
    queue.send(200, 1)
    worker = queue.start(1, until_end=True)
    wait_until(queue.done)
    if deleted == "records":
        queue.admin.delete_records({TopicPartition(queue.topic, 0): queue.sent})
    else:
        queue.admin.delete_topic(queue.topic)
    if deleted == "topic_created_again":
        wait_until(lambda: queue.create(1) is None, ignoring=TopicAlreadyExists)
    queue.wait_for_exit(worker)
    assert deleted != "topic" or "was deleted" in worker.output


def test_until_end_returns_in_two_workers_while_a_producer_keeps_writing(queue):
    queue.create(4)
    queue.send(100, 0.1)
    with queue.fed(0.01, pause=0.5):
        workers = [queue.start(until_end=True), queue.start(until_end=True)]
        wait_until(lambda: not all(worker.is_running for worker in workers))
        assert set(range(100)) <= set(queue.done())
        queue.wait_for_exit(*workers)
    assert (set(queue.done().values()), queue.warnings()) == ({1}, [])


# ---- several brokers


def skip_unless_cluster(brokers):
    if not isinstance(brokers, Cluster):
        pytest.skip("it needs several brokers")


def leaders(queue):
    return [row.leader for row in queue.admin.describe_topic(queue.topic).partitions]


def check_that_no_job_is_acquired_ahead(queue, concurrency):
    queue.start(concurrency, client="asyncio")
    for partition in (None, 1):  # the backlog is at all brokers, and then at one
        queue.send(60, partition=partition)
        queue.catch_up()
    assert (queue.finish(), queue.warnings()) == (0, [])
    assert max(held for held, _ in queue.events("held")) == concurrency


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_worker_acquires_no_job_ahead_from_several_brokers(queue, brokers, concurrency):
    skip_unless_cluster(brokers)
    queue.create()
    assert len(set(leaders(queue))) == 3
    check_that_no_job_is_acquired_ahead(queue, concurrency)


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_frozen_broker_does_not_stop_the_jobs_of_the_others(queue, brokers, concurrency):
    skip_unless_cluster(brokers)
    queue.create()
    wait_until(lambda: len(set(leaders(queue))) == 3, "each broker leads a partition")
    frozen = brokers.nodes[leaders(queue)[0] - 1]
    queue.send(150, 0.05)
    worker = queue.start(concurrency, client="asyncio")
    queue.wait_for("done", worker, 6)
    frozen.pause()
    try:
        began = time.monotonic()
        queue.wait_for("done", worker, 10)
        seconds = time.monotonic() - began
        queue.catch_up()
    finally:
        frozen.resume()
    print(f"\nten jobs took {seconds:.1f} s, and all took {time.monotonic() - began:.1f} s")
    assert seconds < 25  # less than the timeout of a request
    assert queue.finish() <= 2 * concurrency


def test_on_three_kafka_brokers_no_job_is_acquired_ahead_or_repeated_in_silence(tmp_path_factory):
    with KafkaCluster(tmp_path_factory.mktemp("kafka"), *SETTINGS) as cluster:
        for concurrency in (1, 2):
            with Queue(cluster.address, f"ahead-{concurrency}", tmp_path_factory.mktemp("workers")) as queue:
                queue.create(replicas=3)
                check_that_no_job_is_acquired_ahead(queue, concurrency)
        with Queue(cluster.address, "moves", tmp_path_factory.mktemp("workers")) as queue:
            queue.create(replicas=3)
            with queue.fed(0.05, pause=0.3):
                worker = queue.start(8)
                for _ in range(4):
                    queue.wait_for("done", worker, 30)
                    move_leaders(queue)
            repeats = queue.finish()
            reported = re.findall(r"delivered again: .*? of moves-\d(?: and (\d+) more)?:", worker.output)
            print(*queue.warnings(), sep="\n")
            assert repeats <= sum(1 + int(more or 0) for more in reported)


def move_leaders(queue):
    def have_moved():
        queue.admin.replicas.elect_leaders(replicas)
        return leaders(queue) == [nodes[0] for nodes in replicas.values()]

    replicas = {
        TopicPartition(queue.topic, index): [(leader + step) % 3 + 1 for step in range(3)]
        for index, leader in enumerate(leaders(queue))
    }
    assert not any(queue.admin.replicas.reassign(replicas).values())
    wait_until(have_moved, "the new leaders")
