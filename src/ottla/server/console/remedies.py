"""What each kind of problem means to an operator, and what to do about it.

A broker's message gives the particulars, such as a path and the system's error. These texts name nothing, so they can
also be shown to a visitor who may not see the message. Text between backticks is shown as code.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ottla.common.health.health import ProblemKind
from ottla.common.health.report import LossKind


class Advice(NamedTuple):
    title: str
    remedy: str


_FIX_DISK: Final = "Check the disk, its free space and its permissions. The broker retries by itself."
_FREE_SPACE: Final = "If the disk is full, enlarge it, delete a topic or lower a topic's retention."
_VERIFY: Final = "Stop the broker, and run `ottla storage verify` on its data directory."
_SEE_CLUSTER: Final = "`ottla cluster health` shows what each broker sees."
_SEE_LOG: Final = "See the broker's log."

ADVICE: Final[Mapping[str, Advice]] = {
    # A partition's files
    ProblemKind.APPEND: Advice("Records cannot be written", f"{_FREE_SPACE} Writing then resumes by itself."),
    ProblemKind.DISK_SPACE: Advice(
        "Producers wait, because a disk is nearly full",
        "Enlarge the disk, or run the required groups that are behind. Trimming a topic may delete unread records.",
    ),
    ProblemKind.CREATION: Advice("A partition cannot be created", _FIX_DISK),
    ProblemKind.OPEN: Advice("A partition cannot be opened", "Check the disk, and the permissions of the files."),
    ProblemKind.READ: Advice("Records cannot be read", "Check the disk or, in a cluster, the object store."),
    ProblemKind.DISK_READ: Advice("A read from the disk has failed", "Check the disk and the kernel's log."),
    ProblemKind.FLUSH: Advice("Records cannot be flushed", "Check the disk, and the broker's limit of open files."),
    ProblemKind.FSYNC: Advice("A partition is read-only", "Check the disk, and then restart the broker."),
    ProblemKind.FSYNC_MARKER: Advice(
        "A failed flush could not be recorded", "Reboot the machine before you restart the broker."
    ),
    ProblemKind.JOURNAL: Advice("The journal cannot be used, so writes are slower", _FIX_DISK),
    ProblemKind.MIRROR: Advice("The index of a Jafka copy cannot be written", _FIX_DISK),
    # Stored data
    ProblemKind.CORRUPTION: Advice("Stored data is corrupt", f"{_VERIFY} In a cluster, run `ottla cluster check`."),
    ProblemKind.DAMAGED_RECORDS: Advice("Stored records are damaged", _VERIFY),
    ProblemKind.DATA_LOSS: Advice(
        "Stored records are missing", "Restore their files from a backup, or give them up with `ottla storage repair`."
    ),
    ProblemKind.STRAY_LOG: Advice(
        "A log belongs to no topic", "If its topic was deleted on purpose, stop the broker and remove the log."
    ),
    ProblemKind.TRUNCATION: Advice(
        "Recovery has set records aside", "Check whether you need the records. A restart clears this warning."
    ),
    # Background tasks
    ProblemKind.BACKLOG: Advice(
        "A required group keeps expired records",
        "Run the group's consumers, or remove the group from the topic's `ottla.required.groups`.",
    ),
    ProblemKind.CHECKPOINT: Advice("A checkpoint cannot be written", _FIX_DISK),
    ProblemKind.COMPACTION: Advice("Compaction fails", f"Check the disk and its free space. {_SEE_LOG}"),
    ProblemKind.DELETION: Advice("Obsolete files cannot be removed", _FIX_DISK),
    ProblemKind.JAFKA_RETENTION: Advice("Expired records in Jafka's format cannot be deleted", _FIX_DISK),
    ProblemKind.MOVE: Advice("A partition cannot be moved", "Check the target directory's disk and its free space."),
    ProblemKind.RETENTION: Advice("Expired records cannot be deleted", _FIX_DISK),
    ProblemKind.SCRUB: Advice("The check for corruption cannot read the logs", _FIX_DISK),
    ProblemKind.SIZE_CAP: Advice(
        "The size cap is reached, so producers may have to wait",
        "Raise the cap, or run the required groups that are behind. Trimming a topic may delete unread records.",
    ),
    # The broker
    ProblemKind.CERTIFICATE: Advice(
        "A TLS certificate cannot be used", "Replace the key store with a valid one. That needs no restart."
    ),
    ProblemKind.CERTIFICATE_NAME: Advice(
        "Clients reject a broker's certificate",
        "Give the broker a certificate for the name that it advertises, which needs no restart.",
    ),
    ProblemKind.CHILD: Advice(
        "A process of the broker has stopped", f"The broker starts the process again by itself. {_SEE_LOG}"
    ),
    ProblemKind.COORDINATOR: Advice(
        "A coordinator cannot read or write its state", "Check the disk. Corrupt state needs `ottla storage repair`."
    ),
    ProblemKind.DEAD_LETTERS: Advice(
        "A queue cannot write its dead letters",
        "Check that the dead-letter topic exists and has `errors.deadletterqueue.group.enable=true`.",
    ),
    ProblemKind.DESCRIPTORS: Advice(
        "The broker cannot accept connections", "Raise its limit of open files, or set `max.connections`."
    ),
    ProblemKind.DIRECTORY: Advice("A log directory is lost", "Restore or mount the directory, and restart the broker."),
    ProblemKind.HANG: Advice("An operation hangs", "Check the disk or the service for which the operation waits."),
    ProblemKind.INSTALLATION: Advice("Ottla's files have changed while the broker runs", "Restart the broker."),
    ProblemKind.MEMBERSHIP: Advice(
        "The broker cannot serve as part of its cluster",
        "Check that enough brokers are running, and that they can reach their database if they have one.",
    ),
    ProblemKind.METADATA: Advice("Metadata cannot be changed", f"{_FREE_SPACE} Otherwise see the broker's log."),
    ProblemKind.QUEUE_BLOCKED: Advice(
        "A queue is blocked behind one job",
        "Finish or reject the job. If its worker hangs, restart the worker.",
    ),
    # Only in a cluster
    ProblemKind.ACCESS: Advice("The brokers authorize differently", "Give all brokers the same security settings."),
    ProblemKind.ADDRESS: Advice(
        "A broker advertises a wrong address",
        "Correct `advertised.listeners` on each such broker, and restart it.",
    ),
    ProblemKind.CACHE: Advice("The cache disk fails", "Check the broker's disk and its free space."),
    ProblemKind.CLOCK: Advice("A clock is wrong", "Synchronize the clocks of the broker and the database."),
    ProblemKind.DATABASE: Advice("The database fails", "Check PostgreSQL, its free space and the network to it."),
    ProblemKind.PEER: Advice("Brokers cannot reach each other", "Check the network between their peer ports."),
    ProblemKind.STORE: Advice("The object store fails", "Check the store, its credentials and the network to it."),
    ProblemKind.LOAD: Advice("A partition is not being served", f"Check the database and the store. {_SEE_CLUSTER}"),
    ProblemKind.MAINTENANCE: Advice("A background task fails", f"Check the database and the store. {_SEE_CLUSTER}"),
}

_SHOWN_FOR_A_DAY: Final = "This warning ends a day after the last such record, or when the broker restarts."
LOSS_ADVICE: Final[Mapping[str, Advice]] = {
    LossKind.JOBS_GIVEN_UP: Advice(
        "A queue has given up jobs",
        "Find out why the jobs failed. If the workers use Ottla's client, replay their dead letters. Otherwise "
        f"send the jobs again; the broker's log has the offset at which they start. {_SHOWN_FOR_A_DAY}",
    ),
    LossKind.RECORDS_MISSED: Advice(
        "A required group has missed records",
        "The records were deleted before the group read them. Run the group's consumers, and raise the limit that was "
        f"reached. If the group's id is mistyped, correct the topic's `ottla.required.groups`. {_SHOWN_FOR_A_DAY}",
    ),
}

UNANSWERED: Final = Advice(
    "A broker does not answer",
    "Check that the broker is running and can be reached from the console. Its own problems are unknown.",
)
OFFLINE: Final = Advice(
    "A broker is offline", "Start the broker. If it is gone for good, run `ottla cluster remove-broker`."
)


def advice_for(kind: str) -> Advice:
    """A broker of a later release may report a kind that this console does not know."""
    return ADVICE.get(kind) or LOSS_ADVICE.get(kind) or Advice(f"A problem of the kind {kind!r}", _SEE_LOG)
