"""A broker's current problems: the one source of `ottla ready`, `/readyz`, the health socket, the console and metrics.

An *outage* fails client requests now, and makes the broker not ready. Any other problem, such as a background task that
keeps failing, is a *warning*. The code that reports a problem must also resolve it, without
waiting for a request: a load balancer sends none to a broker that is not ready.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from ottla.common.clock import Clock, SystemClock
from ottla.common.health.waits import Waits
from ottla.model import TopicPartition

OUTAGES_ENTRY: Final = "ottla-outages"
"""The DescribeConfigs entry with a broker's outages. It is no setting, and is returned only if requested by name."""
MAX_LISTED: Final = 5

_log = logging.getLogger("ottla.common.health")

type Subject = TopicPartition | str
"""What a problem affects. A partition with an outage counts as offline."""


class ProblemKind(StrEnum):
    """The `kind` label of `ottla_problems`. `docs/reference/problems.md` is generated from these docstrings."""

    # A partition's files
    APPEND = "append"
    """Outage: a partition cannot be written."""
    CREATION = "creation"
    """Outage: a partition cannot be created."""
    OPEN = "open"
    """Outage: a partition cannot be opened."""
    READ = "read"
    """Outage: a partition cannot be read. In a cluster, a warning: old records that a consumer requested cannot be
    downloaded, for example because their object was archived. Ends a minute after the last attempt."""
    DISK_READ = "disk-read"
    """Warning: a read failed while a response was being sent. Ends five minutes later, unless it recurs."""
    DISK_SPACE = "disk-space"
    """Warning: a log directory's disk is nearly full, so the producers of a topic wait. Consumers and their commits go
    on, in [a reserve](../design/storage.md#a-full-disk). Ends within a second after space is freed."""
    FLUSH = "flush"
    """Outage: a flush cannot open a file. Only a warning if no request waits for flushes of that partition."""
    FSYNC = "fsync"
    """Outage: a partition is read-only after a failed fsync, or because its active segment was removed, replaced or
    truncated. Ends with a restart."""
    FSYNC_MARKER = "fsync-marker"
    """Warning: a failed fsync could not be recorded, so reboot the machine before restarting the broker."""
    JOURNAL = "journal"
    """Warning: the [journal](../design/journal.md#failures) cannot be used, so partitions are synced separately. It is
    retried within a minute."""
    MIRROR = "mirror"
    """Outage: the index of a partition's Jafka copy cannot be written."""

    # Stored data
    CORRUPTION = "corruption"
    """Outage, or a warning if the rest is served: a log has invalid data. Ends with a
    [repair](../operations/repair.md). In a cluster, a warning: a sealed segment that a consumer requested is missing or
    corrupt."""
    DAMAGED_RECORDS = "damaged-records"
    """Warning: the scan of old records has found corrupt batches, and consumers stop there. Ends with a
    [repair](../operations/repair.md)."""
    DATA_LOSS = "data-loss"
    """Warning: files are missing or cut short, and consumers stop at the gap. Outage: a partition has lost its newest
    records or its directory, and takes no writes. Ends when you
    [restore the files or give the records up](../operations/repair.md)."""
    STRAY_LOG = "stray-log"
    """Warning: startup found a log without a topic, for example after a crash during its deletion. If a topic of the
    same name exists, the log is renamed to `*-stray`, and the partition starts empty. Ends with a restart after you
    remove the log."""
    TRUNCATION = "truncation"
    """Warning: [recovery](../design/storage.md#recovery) set aside intact batches that followed a hole. Under `fsync`
    none was acknowledged, unless the disk lost synced data. Ends with a restart."""

    # Background tasks
    BACKLOG = "backlog"
    """Warning: a group in a topic's `ottla.required.groups` keeps records beyond `retention.ms`, so the topic grows.
    Ends at the first retention check after the group has finished them, or when you remove it from the list."""
    CHECKPOINT = "checkpoint"
    """Warning: an offset checkpoint cannot be written."""
    COMPACTION = "compaction"
    """Warning: compaction fails."""
    DELETION = "deletion"
    """Warning: obsolete files or a deleted partition cannot be removed."""
    JAFKA_RETENTION = "jafka-retention"
    """Warning: retention fails for a log in Jafka's format."""
    MOVE = "move"
    """Warning: a move to another log directory fails."""
    RETENTION = "retention"
    """Warning: retention fails."""
    SCRUB = "scrub"
    """Warning: the check for corruption cannot start, or cannot read a segment."""
    SIZE_CAP = "size-cap"
    """Warning: the topics have reached the [size cap](../operations/disks.md#cap-the-total-size), so the broker refuses
    new records for the largest ones. Ends within ten seconds after there is room. It is also reported if the cap cannot
    be met or checked; in a cluster,
    [all producers may then wait](cluster.md#why-do-producers-wait-at-the-cap)."""

    # The broker
    CERTIFICATE = "certificate"
    """Outage: a listener's certificate has expired, so clients reject new connections. Warning: a changed store
    cannot be used, or clients would reject the certificate. Ends when you
    [replace the store](../security/tls.md#renew-a-certificate)."""
    CERTIFICATE_NAME = "certificate-name"
    """Warning: a listener's certificate lacks the name that the listener advertises, and clients are rejecting it. Ends
    when you [replace the certificate](../security/tls.md#renew-a-certificate), or five minutes after the last
    rejection."""
    CHILD = "child"
    """Warning: the process that serves `--http` or `--registry` has exited or hung. Ends when its successor runs."""
    COORDINATOR = "coordinator"
    """Outage: a partition of groups, transactions or share state cannot be loaded; a corrupt one needs a repair.
    Warning: a transaction marker, timeout or expiry cannot be written."""
    DEAD_LETTERS = "dead-letters"
    """Warning: a share group cannot write to its dead letter topic, so those jobs stay unfinished, and the queue stops
    in the end. Ends with the next dead letter."""
    DESCRIPTORS = "descriptors"
    """Outage: the process is at its limit of open files, and accepts no connections."""
    DIRECTORY = "directory"
    """Outage: a log directory is [lost](../design/waits.md#lost-directories): it was removed, replaced or unmounted, or
    its lock file was. The broker exits if that directory has the metadata log. Ends with a restart."""
    HANG = "hang"
    """Outage if clients wait for it, otherwise a warning: a disk, thread, child process or outside service has not
    responded [within its limit](../design/waits.md). Ends when it responds."""
    INSTALLATION = "installation"
    """Warning: Ottla was removed or replaced by another version while the broker runs. Outage: the broker has needed
    code that it cannot load. Ends with a restart, or when the files are back."""
    MEMBERSHIP = "membership"
    """Outage: a cluster broker holds no valid lease, or there are too few brokers for a replication factor or for a
    partition to have a leader. The message gives the remedy."""
    METADATA = "metadata"
    """Outage: the disk is too full for new topics, producer ids and first writes after startup. Warning: a snapshot
    cannot be written, or a new topic or quota cannot be applied."""
    QUEUE_BLOCKED = "queue-blocked"
    """Warning: for 30 s, a share group has got no new jobs from a partition, because an unfinished job lies
    `share.partition.max.record.locks` behind. The log names the job. Ends when it is finished, or the workers leave."""

    # Only in a cluster
    ACCESS = "access"
    """Warning in a cluster: the broker's authorization settings differ from another broker's. Ends when they agree."""
    ADDRESS = "address"
    """Warning in a cluster: several live brokers advertise the same address, or one advertises a port of its machine at
    which nothing listens, so clients cannot reach some partitions. Ends when you restart them with
    [the right addresses](../cluster/README.md#set-up-with-tls)."""
    CACHE = "cache"
    """Outage in a cluster: the cache disk keeps failing."""
    CLOCK = "clock"
    """Warning in a cluster: the broker's clock differs from the database's by more than 5 s."""
    DATABASE = "database"
    """Outage in a cluster: the database keeps failing, or is too full for a write that clients wait for. Warning:
    the broker cannot write the report that `ottla cluster health` reads."""
    PEER = "peer"
    """Warning in a cluster: another broker's peer port cannot be reached, so transactions and share groups that involve
    both brokers wait."""
    STORE = "store"
    """Outage in a cluster: the store keeps failing, or no upload has succeeded since one was given up. Warning, for
    30 s: records that waited for the store were discarded, and their producers must send them again."""
    LOAD = "load"
    """Outage in a cluster: a partition has been loading or draining for 15 s, or cannot be restored. For the latter,
    put the object back or run `ottla cluster accept-loss`."""
    MAINTENANCE = "maintenance"
    """Warning in a cluster: a background task keeps failing."""


class Problem(NamedTuple):
    """`message` gives cause and remedy.

    The console links to `topic` and `group`, and shows the message only to those who may describe all it names.
    A `subject` that is a partition implies its topic.
    """

    kind: ProblemKind
    subject: Subject
    message: str
    is_outage: bool = False
    topic: str | None = None
    group: str | None = None
    other_groups: tuple[str, ...] = ()
    """Further groups that the message names."""


def problem_of_topic(kind: ProblemKind, subject: str, message: str, topic: str, groups: Sequence[str]) -> Problem:
    """Return a warning whose message names a topic and these groups."""
    first_group = groups[0] if groups else None
    return Problem(kind, subject, message, topic=topic, group=first_group, other_groups=tuple(groups[1:]))


class DatedProblem(NamedTuple):
    """A problem, and the time at which this process first noticed it."""

    problem: Problem
    since_ms: int


class _Reported(NamedTuple):
    problem: Problem
    since_ms: int
    log: logging.Logger


class Health:
    """Problems that were reported, and checks that derive more from current state. Used on the event loop."""

    def __init__(self, clock: Clock | None = None) -> None:
        self._clock = clock or SystemClock()
        self._reported: dict[Subject, dict[ProblemKind, _Reported]] = {}
        self._checks: list[Callable[[], Iterable[Problem]]] = []
        self._checked_since_ms: dict[tuple[ProblemKind, Subject], int] = {}
        self._refreshes: list[Callable[[], None]] = []
        self.waits = Waits()
        self._hanging: set[str] = set()

    def report(self, problem: Problem, log: logging.Logger) -> None:
        """Record a problem until `resolve`. Only the first report of its kind and subject is written to `log`."""
        by_kind = self._reported.setdefault(problem.subject, {})
        if problem.kind in by_kind:
            since_ms = by_kind[problem.kind].since_ms
        else:
            since_ms = self._clock.wall_ms()
            log.log(logging.ERROR if problem.is_outage else logging.WARNING, "%s", problem.message)
        by_kind[problem.kind] = _Reported(problem, since_ms, log)

    def resolve(self, kind: ProblemKind, subject: Subject) -> None:
        """Record that a problem has ended. Does nothing if none was reported."""
        by_kind = self._reported.get(subject)
        if by_kind is not None and kind in by_kind:
            problem, _, log = by_kind.pop(kind)
            log.info("resolved: %s", problem.message)
            if not by_kind:
                del self._reported[subject]

    def is_reported(self, kind: ProblemKind, subject: Subject) -> bool:
        return kind in self._reported.get(subject, ())

    def forget(self, subject: Subject) -> None:
        """Drop the problems of something that was deleted."""
        self._reported.pop(subject, None)

    def add_check(self, check: Callable[[], Iterable[Problem]]) -> None:
        """Call `check` for every probe and scrape. It must not block, and its problems are not logged."""
        self._checks.append(check)

    def add_refresh(self, refresh: Callable[[], None]) -> None:
        """Call `refresh` before every probe and scrape. It uses `report` and `resolve`, so its problems are logged."""
        self._refreshes.append(refresh)

    def check_waits(self) -> None:
        """Report each kind of operation that has an overdue one, and resolve those that no longer have."""
        overdue = self.waits.overdue()
        hanging = {wait.what: wait for wait in sorted(overdue, key=lambda wait: wait.is_awaited)}  # an outage wins
        for what in sorted(self._hanging - hanging.keys()):
            self.resolve(ProblemKind.HANG, what)
        self._hanging = set(hanging)
        for what, wait in hanging.items():
            message = f"{what} has not finished in {wait.limit_seconds} s"
            self.report(Problem(ProblemKind.HANG, what, message, wait.is_awaited), _log)
        for wait in overdue:
            abort, wait.on_overdue = wait.on_overdue, None
            if abort is not None:
                abort()

    def run_checks(self) -> list[DatedProblem]:
        """Return the problems that the checks find. Call it regularly, since a problem dates from its first finding."""
        found = [problem for check in self._checks for problem in check()]
        now_ms = self._clock.wall_ms()
        keys = [(problem.kind, problem.subject) for problem in found]
        self._checked_since_ms = {key: self._checked_since_ms.get(key, now_ms) for key in keys}
        return [DatedProblem(problem, self._checked_since_ms[problem.kind, problem.subject]) for problem in found]

    def dated_problems(self) -> list[DatedProblem]:
        self.check_waits()
        for refresh in self._refreshes:
            refresh()
        checked = self.run_checks()
        reported = [one for by_kind in self._reported.values() for one in by_kind.values()]
        return checked + [DatedProblem(one.problem, one.since_ms) for one in reported]

    def problems(self) -> list[Problem]:
        return [dated.problem for dated in self.dated_problems()]

    def outages(self) -> list[str]:
        """Return the first few reasons why the broker is not ready; none if it is ready."""
        messages = list(dict.fromkeys(problem.message for problem in self.problems() if problem.is_outage))
        more = len(messages) - MAX_LISTED
        return [*messages[:MAX_LISTED], f"{more} more in the broker's log"] if more > 0 else messages

    def offline_partitions(self) -> set[TopicPartition]:
        """Return the partitions that cannot be read or cannot be written."""
        subjects = (problem.subject for problem in self.problems() if problem.is_outage)
        return {subject for subject in subjects if isinstance(subject, TopicPartition)}
