"""The operator, who creates, grows, trims, moves and deletes topics."""

from ottla import errors
from tests.simulation.clients.client import Client, topics_field
from tests.simulation.model import Topic
from tests.simulation.network import check
from tests.simulation.settings import JAFKA_TOPIC, TOPIC, topic_settings

TOPIC_RESOURCE = 2
TOPIC_NAMES = ("a", "b", "c")


def _check_unless(code, *expected):
    """A retry may find that its first attempt has succeeded."""
    if all(code != error.code for error in expected):
        check(code)


class Admin(Client):
    """Retries each change until its outcome is known, so it must only be killed between steps."""

    PAUSE_SECONDS = 6

    async def step(self):
        name = self.random.choice((*TOPIC_NAMES, JAFKA_TOPIC) if self.world.has_jafka_topic else TOPIC_NAMES)
        topic = self.model.topics.get(name)
        if topic is None:
            await self.retry(self.create, name, self.random.randint(1, 3), topic_settings(self.random, name))
        elif self.world.chance(0.25) and self.model.topics.keys() - {name, JAFKA_TOPIC}:
            await self.retry(self.delete, topic)
        elif self.world.chance(0.2):
            await self.retry(self.grow, topic)
        elif self.world.chance(0.2):
            await self.configure(topic, "segment.ms", self.random.choice(TOPIC["segment.ms"]))
        elif self.world.chance(0.5) and "," in self.world.settings["log.dirs"]:
            await self.move(self.random.choice(topic.partitions))
        elif not topic.is_compacted:
            partition = self.random.choice(topic.partitions)
            await self.trim(partition, self.random.randint(0, partition.end_offset))

    async def create(self, name, count, settings):
        configs = [{"name": setting, "value": str(value)} for setting, value in settings.items()]
        request = {"name": name, "num_partitions": count, "replication_factor": 1, "configs": configs}
        (result,) = (await self.call("CREATE_TOPICS", topics=[request], timeout_ms=30_000)).topics
        if result.error_code == errors.TopicAlreadyExists.code:
            (result,) = (await self.call("METADATA", topics=[{"name": name}], allow_auto_topic_creation=False)).topics
        check(result.error_code)
        topic = Topic(name, result.topic_id, settings)
        self.world.durability.check_topic(topic)
        self.model.grow(topic, count)
        return topic

    async def delete(self, topic):
        if not topic.is_deleted:
            self.model.delete(topic)
        response = await self.call("DELETE_TOPICS", 5, topic_names=[topic.name], timeout_ms=30_000)
        _check_unless(response.responses[0].error_code, errors.UnknownTopicOrPartition)
        if not response.responses[0].error_code:
            self.world.durability.check_topic(topic)

    async def grow(self, topic):
        count = len(topic.partitions) + 1
        topics = [{"name": topic.name, "count": count, "assignments": None}]
        response = await self.call("CREATE_PARTITIONS", topics=topics, timeout_ms=30_000)
        _check_unless(response.results[0].error_code, errors.InvalidPartitions)
        self.model.grow(topic, count)

    async def configure(self, topic, name, value):
        configs = [{"name": name, "value": str(value)}]
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic.name, "configs": configs}
        check((await self.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])).responses[0].error_code)

    async def trim(self, partition, offset):
        partition.trimmed_to = max(partition.trimmed_to, offset)
        response = await self.call("DELETE_RECORDS", topics=topics_field(partition, offset=offset), timeout_ms=30_000)
        (result,) = response.topics[0].partitions
        check(result.error_code)
        if not partition.topic.is_deleted:
            partition.acknowledge_trim(min(offset, result.low_watermark))  # Jafka's format rounds down
            self.world.durability.check_trim(partition)

    async def move(self, partition, path=None):
        path = path or self.random.choice(self.world.settings["log.dirs"].split(","))
        topics = [{"name": partition.topic.name, "partitions": [partition.index]}]
        response = await self.call("ALTER_REPLICA_LOG_DIRS", dirs=[{"path": path, "topics": topics}])
        check(response.results[0].partitions[0].error_code)
