"""What a consumer and the operator are told when a segment cannot be read, in Kafka's format and in Jafka's.

A disk error may pass, so the consumer gets `KAFKA_STORAGE_ERROR`, which clients retry in silence. A file that someone
has removed does not come back by itself. The consumer then gets `CORRUPT_MESSAGE`, as at any other gap (`gaps.py`).
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from posixpath import dirname

from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import CorruptMessage, KafkaError, KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.gaps import CLIENT_REMEDY, LOSS_REMEDY

_log = logging.getLogger(__name__)


def report_failed_read(
    context: LogContext, partition: TopicPartition, error: OSError, read_again: Callable[[], object]
) -> KafkaError:
    """Report a problem that lasts while `read_again` raises `OSError`, and return the error for the consumer."""
    refusal: KafkaError
    if _is_file_removed(context, error):
        message = f"{partition}: {error.filename} was removed, so its records are missing. Consumers stop there"
        problem = Problem(ProblemKind.DATA_LOSS, error.filename, f"{message}: {LOSS_REMEDY}", topic=partition.topic)
        refusal = CorruptMessage(f"{partition}: the records of a removed segment are missing; {CLIENT_REMEDY}")
    else:
        problem = Problem(ProblemKind.READ, partition, f"{partition} cannot be read: {error}", is_outage=True)
        refusal = KafkaStorageError(problem.message)

    def retry() -> None:
        with suppress(KafkaError):  # for example, retention has deleted the records meanwhile
            read_again()
        context.health.resolve(problem.kind, problem.subject)

    context.retries.report(problem, _log, retry)
    return refusal


def _is_file_removed(context: LogContext, error: OSError) -> bool:
    """False if the log's whole directory is absent, because its disk may only be unmounted."""
    with suppress(OSError):
        return isinstance(error, FileNotFoundError) and context.filesystem.is_directory(dirname(error.filename))
    return False
