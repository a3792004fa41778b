"""The final report of `ottla produce`: what was sent and, after an error, how to go on."""

import time

from ottla.cli.common.output import count_text, print_json, say, say_error
from ottla.errors import ClusterAuthorizationFailed, KafkaError, UnknownTopicOrPartition
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.loading.sending import REJECTIONS, TopicSender
lazy from ottla.toolkit.manage.permissions import as_write_denial


class ProduceReport:
    """The final summary, as a line on stderr or as JSON on stdout."""

    def __init__(
        self, sender: TopicSender, topic: str, *, skipped: int, as_json: bool, is_quiet: bool, is_atomic: bool
    ) -> None:
        self._is_atomic = is_atomic
        self._sender = sender
        self._producer = sender.producer
        self._skipped = skipped
        self._topic = topic
        self._as_json = as_json
        self._is_quiet = is_quiet
        self._started = time.monotonic()

    def show(self, problem: Exception | None = None, *, is_interrupted: bool = False) -> None:
        """Print the summary and the error, if any. --quiet suppresses only a successful summary."""
        if isinstance(problem, ClusterAuthorizationFailed):  # only the text changes, because scripts compare the code
            problem = ClusterAuthorizationFailed(str(as_write_denial(problem, self._topic)))
        producer = self._producer
        seconds = time.monotonic() - self._started
        is_uncommitted = self._is_atomic and (problem is not None or is_interrupted)
        count = 0 if is_uncommitted else producer.delivered_count
        failed_count = producer.failed_count + producer.delivered_count - count
        rate = count / seconds if seconds > 0 else 0.0
        if self._as_json:
            print_json(self._document(count, failed_count, seconds, rate, problem))
        elif not self._is_quiet or problem is not None or is_interrupted:
            failed = f", {failed_count:,} failed" if failed_count else ""
            say(f"{count_text(count, 'record')} in {seconds:.2f} s ({rate:,.0f}/s){failed}")
        if problem is not None:
            text = describe_error(problem) if isinstance(problem, KafkaError) else str(problem)
            outcome = self._outcome(problem, count)
            say_error(f"{text} ({outcome})" if outcome else text)

    def _outcome(self, problem: Exception, count: int) -> str | None:
        """Say which records a failed run has sent, and how to send the others without duplicates."""
        if self._as_json and isinstance(problem, Refused):
            return None  # the document's `records` is the number to skip
        if count == 0:
            is_untouched = self._producer.delivered_count == self._producer.failed_count == 0
            return "nothing was sent" if is_untouched and isinstance(problem, Refused) else None
        sent = count_text(count, "record was", "records were") + " sent"
        last = self._sender.delivered_up_to
        # After any other error, such as a timeout, the record that failed may have been stored.
        is_refusal = isinstance(problem, (Refused, UnknownTopicOrPartition, *REJECTIONS))
        if last is None or not is_refusal:
            return f"at least {sent}, possibly with gaps; check the topic before you send the input again"
        return (
            f"the records before it were sent, and a second run would send them again: {count:,} in this run, up to "
            f"{last}; to send the rest, correct the input and repeat the command with --skip-records "
            f"{self._skipped + count}"
        )

    def _document(
        self, count: int, failed_count: int, seconds: float, rate: float, problem: Exception | None
    ) -> dict[str, object]:
        written = sorted(self._producer.written.items()) if count else []
        return {
            "topic": self._topic,
            "records": count,
            # A record may be refused before it reaches the producer.
            "failed": failed_count or int(isinstance(problem, REJECTIONS)),
            "bytes": sum(totals.size_bytes for _, totals in written),
            "seconds": round(seconds, 6),
            "records_per_second": round(rate),
            "partitions": [
                {
                    "partition": partition.partition,
                    "records": totals.records,
                    "bytes": totals.size_bytes,
                    "first_offset": totals.first_offset,
                    "last_offset": totals.last_offset,
                }
                for partition, totals in written
            ],
            "error": problem.name if isinstance(problem, KafkaError) else None if problem is None else str(problem),
        }
