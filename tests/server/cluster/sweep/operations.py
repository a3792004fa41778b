"""What a broker does in the database. Each operation prepares a scene, yields, and then runs on the victim."""

import asyncio
from contextlib import suppress
from functools import partial

import asyncpg

from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.model import TopicPartition
from ottla.server.cluster.data.sealer import DIRECT_SEAL_BYTES
from ottla.server.cluster.errors import ClusterError
from tests.server.cluster.control.harness import LARGE
from tests.server.cluster.sweep.scene import TOPIC
from tests.support.wire import broker_at

CONFIGS = {
    "compact": {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"},
    "retention": {"retention.bytes": "1"},
}


async def _seal(scene):
    if scene.victim.led(TOPIC):
        scene.victim.control.leadership.log.log(TopicPartition(TOPIC, 0)).roll()
    await scene.run_job(scene.victim, lambda jobs: jobs.seal())


async def commit(scene):
    """One inline commit, and then an upload with a small record behind it."""
    yield
    await scene.try_write(scene.victim)
    await _upload(scene, len(LARGE))


async def direct(scene):
    """A commit by sealing, with a small record behind it."""
    yield
    await _upload(scene, DIRECT_SEAL_BYTES)


async def _upload(scene, size_bytes):
    uploaded = asyncio.create_task(scene.try_write(scene.victim, size_bytes=size_bytes))
    committer = getattr(scene.victim.control.leadership.log.leadership, "committer", None)
    await scene.wait(lambda: uploaded.done() or committer is None or committer._last_object, "the upload")
    await asyncio.gather(uploaded, scene.try_write(scene.victim))


async def pack(scene):
    await scene.write()
    yield
    await scene.run_job(scene.victim, lambda jobs: jobs.pack())


async def seal(scene):
    yield
    await _seal(scene)


async def compact(scene):
    await scene.write(key=b"replaced")
    scene.deleted.add(max(scene.acknowledged))
    await scene.write(key=b"replaced")
    await _seal(scene)
    yield
    await scene.run_job(scene.victim, lambda jobs: jobs.compact())


async def retention(scene):
    await _seal(scene)
    scene.deleted.update(scene.acknowledged)
    await scene.write()
    yield
    await scene.run_job(scene.victim, lambda jobs: jobs.apply_retention())


async def collection(scene):
    """There are dead and live rows, garbage, an orphan and a fenced lease. The victim does the shared work."""
    await scene.write(size_bytes=len(LARGE))
    await _seal(scene)
    await scene.write(size_bytes=len(LARGE))
    await scene.fetch(
        """with ended as (
               insert into ottla.lease (id, node_id, fenced)
               select gen_random_uuid(), 3, true from set_config('ottla.format_version', '2', true) returning id)
           insert into ottla.chunk select replace(store_id || '/' || ended.id || '/0', '-', ''), 0, ''
           from ended, ottla.cluster"""
    )
    collector = scene.victim.control.leadership.log.leadership.maintenance.collector
    has_shared_work = collector._has_shared_work

    async def always():
        await has_shared_work()
        return True

    collector._has_shared_work = always
    yield
    await scene.run_job(scene.victim, lambda _: collector.find_orphans())
    await scene.run_job(scene.victim, lambda _: collector.collect())


async def metadata(scene):
    yield
    request = CreateTopicsRequest(topics=[CreatableTopic(name="new", num_partitions=1, replication_factor=1)])
    async with broker_at(scene.victim.server.address) as connection:
        assert (await connection.request(request, 7)).topics[0].error_code == 0
    await scene.wait(lambda: scene.survivor.broker.image.topic("new"), "an acknowledged topic was lost")


async def renewal(scene):
    """Everything that an idle broker does: it also watches its peers, polls, probes and reports."""
    probes = scene.victim.control._monitor.probes
    probes._store_failures = -1  # makes the probe write a claim
    yield
    with suppress(ClusterError):
        await type(probes).store(probes)
    for statement in ("insert into report", "update lease set beat = beat +"):
        await scene.wait(partial(_has_repeated, scene, statement), statement)


def _has_repeated(scene, statement):
    return sum(point.kind == "Sync" and point.statement.startswith(statement) for point in scene.link.points) >= 2


async def handover(scene):
    yield
    await asyncio.gather(scene.try_write(scene.victim), scene.victim.control.hand_over())
    # Once the victim has left, only the survivor's metadata can reveal lost commits.
    await scene.wait(lambda: scene.survivor.led(TOPIC) or scene.has_struck.is_set(), "no broker took over")
    stopping = asyncio.create_task(scene.stop(scene.victim))
    scene.cleanup.push_async_callback(asyncio.wait, [stopping])  # a halt cancels the operation
    await asyncio.shield(stopping)


async def takeover(scene):
    """The victim fences its peer and restores the peer's records."""
    await scene.move(TOPIC, scene.survivor)
    await scene.write()
    await scene.write(size_bytes=len(LARGE))
    yield
    fence = "update ottla.lease set fenced = true where node_id = 2"
    try:
        await scene.fetch(fence)
    except OSError, asyncpg.PostgresError, asyncpg.InterfaceError:
        # A fault at one of the victim's periodic messages can stop the primary during this statement.
        await scene.wait(scene.has_struck.is_set, "the fence failed without a fault")
        await scene.fetch(fence)
    await scene.wait(lambda: scene.victim.led(TOPIC) or scene.has_struck.is_set(), "no broker took over")


async def startup(scene):
    await scene.stop(scene.victim)
    yield
    await scene.start_victim()


OPERATIONS = {
    one.__name__: one
    for one in (
        commit,
        direct,
        pack,
        seal,
        compact,
        retention,
        collection,
        metadata,
        renewal,
        handover,
        takeover,
        startup,
    )
}
