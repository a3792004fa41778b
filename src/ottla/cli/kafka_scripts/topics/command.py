"""The actions. As in Kafka, a failed action is reported on stdout, and every failure has exit code 1."""

import re
from collections.abc import Sequence

from ottla._build import version_line
from ottla.cli.common.options import MAX_REPLICAS
from ottla.cli.common.output import DONE, FAILED, InvalidCommandLine, describe_os_error, print_line, run, say, warn
from ottla.cli.kafka_scripts.connection import connect, new_admin
from ottla.cli.kafka_scripts.topics.arguments import USAGE, Arguments
from ottla.cli.kafka_scripts.topics.describe import print_topics
from ottla.client.admin.admin import BROKER_DEFAULT, Admin, NewTopic
from ottla.client.admin.controller import ask_controller
from ottla.client.errors import raise_error
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.topic_settings import validate_topic_configs
from ottla.common.inputs.doubts import Doubts
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from ottla.errors import KafkaError, TopicAlreadyExists
from ottla.model import ZERO_TOPIC_ID, parse_uuid
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.manage.rules import check_group_names


def main(words: Sequence[str]) -> int:
    """Run one command line. Returns the exit code or raises `SystemExit`."""
    try:
        arguments = Arguments(words)
        if "help" in arguments:
            raise InvalidCommandLine("This tool helps to create, delete, describe, or change a topic.")
        if "version" in arguments:
            print_line(version_line())
            return DONE
        action = arguments.check()
        admin = new_admin(arguments)
    except InvalidCommandLine as error:
        for line in (str(error), *USAGE.splitlines()):
            say(line)
        return FAILED
    except (OSError, Refused, ValueError) as error:
        say(describe_os_error(error) if isinstance(error, OSError) else str(error))
        return FAILED
    if "delete-config" in arguments:
        warn("--delete-config has no effect, as in Kafka 4; use: ottla configs unset")
    run(_execute(admin, action, arguments))


async def _execute(admin: Admin, action: str, arguments: Arguments) -> int:
    actions = {"create": _create, "list": _list, "describe": _describe, "alter": _alter, "delete": _delete}
    try:
        with Doubts(warn).applied():  # Kafka's tool stops at none of them
            await actions[action](admin, arguments)
    except (KafkaError, Refused, ValueError) as error:
        print_line(f"Error while executing topic command : {error}")
        if isinstance(error, KafkaError):
            say(describe_error(error).replace("with -b", "with --bootstrap-server"))
        return FAILED
    finally:
        await admin.close()
    return DONE


async def _create(admin: Admin, arguments: Arguments) -> None:
    name = arguments.text("topic") or ""
    partitions, factor = arguments.integer("partitions"), arguments.integer("replication-factor")
    assignment, configs = arguments.assignment(), dict(arguments.configs())
    validate_topic_configs(configs)  # even if the topic exists
    if "." in name or "_" in name:
        print_line(
            "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could "
            "collide. To avoid issues it is best to use either, but not both."
        )
    if factor is not None and not 1 <= factor <= MAX_REPLICAS:
        raise Refused(f"The replication factor must be between 1 and {MAX_REPLICAS} inclusive")
    if partitions is not None and partitions < 1:
        raise Refused("The partitions must be greater than 0")
    await connect(admin)
    await check_group_names(admin, name, configs)
    topic = NewTopic(name, partitions or BROKER_DEFAULT, factor or BROKER_DEFAULT, configs, dict(enumerate(assignment)))
    try:
        await admin.create_topics([topic])
    except TopicAlreadyExists:
        if "if-not-exists" not in arguments:
            raise
    else:
        print_line(f"Created topic {name}.")


async def _list(admin: Admin, arguments: Arguments) -> None:
    for name in [topic.name for topic in await _matching(admin, arguments)] or [""]:
        print_line(name)


async def _describe(admin: Admin, arguments: Arguments) -> None:
    if all(name in arguments for name in ("if-exists", "topic", "topic-id")):
        print_line(
            "Only topic id will be used when both --topic and --topic-id are specified and topicId is not "
            "Uuid.ZERO_UUID"
        )
    text = arguments.text("topic-id")
    topic_id = ZERO_TOPIC_ID if text is None else parse_uuid(text)
    if topic_id == ZERO_TOPIC_ID:
        topics = await _existing(admin, arguments)
    else:
        topics = [topic for topic in await _all_topics(admin, arguments) if topic.topic_id == topic_id]
        if not topics and "if-exists" not in arguments:
            raise Refused(f"TopicId '{text}' does not exist as expected")
    await print_topics(admin, topics, arguments, is_by_id=topic_id != ZERO_TOPIC_ID)


async def _alter(admin: Admin, arguments: Arguments) -> None:
    count = arguments.integer("partitions") or 0
    assignment = [CreatePartitionsAssignment(broker_ids=replicas) for replicas in arguments.assignment()]
    entries = [
        CreatePartitionsTopic(
            name=topic.name, count=count, assignments=assignment[len(topic.partitions) :] if assignment else None
        )
        for topic in await _existing(admin, arguments)
    ]
    if entries:
        timeout_ms = admin.cluster.settings.connection.request_timeout_ms
        request = CreatePartitionsRequest(topics=entries, timeout_ms=timeout_ms, validate_only=False)
        response = await ask_controller(admin.cluster, ApiKey.CREATE_PARTITIONS, request, CreatePartitionsResponse)
        for result in response.results:
            raise_error(result.error_code, result.error_message)


async def _delete(admin: Admin, arguments: Arguments) -> None:
    names = [topic.name for topic in await _existing(admin, arguments)]
    if names:
        await admin.delete_topics(names)


async def _existing(admin: Admin, arguments: Arguments) -> list[TopicInfo]:
    topics = await _matching(admin, arguments)
    if not topics and arguments.text("topic") and "if-exists" not in arguments:
        raise Refused(f"Topic '{arguments.text('topic')}' does not exist as expected")
    return topics


async def _matching(admin: Admin, arguments: Arguments) -> list[TopicInfo]:
    """Return the topics that `--topic` selects: a regular expression, in which commas separate alternatives."""
    topics = await _all_topics(admin, arguments)
    if (text := arguments.text("topic")) is None:
        return topics
    expression = text.strip().replace(",", "|").replace(" ", "").strip("\"'")
    try:
        pattern = re.compile(expression)
    except re.error, OverflowError:
        raise Refused(f"{expression} is an invalid regex.") from None
    return [topic for topic in topics if pattern.fullmatch(topic.name)]


async def _all_topics(admin: Admin, arguments: Arguments) -> list[TopicInfo]:
    await connect(admin)
    return await admin.list_topics(include_internal="exclude-internal" not in arguments)
