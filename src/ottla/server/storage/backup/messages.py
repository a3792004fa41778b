"""What `ottla backup create` and a running broker tell each other, and the files through which they do.

The files are in the log directory that has the metadata. The command keeps `LOCK_FILE` locked, and replaces
`REQUEST_FILE`. The broker replaces `ANSWER_FILE`. After an upgrade, the new command talks to the old broker until that
is restarted, so a release may add optional fields to an answer, but must not change the others.
"""

import json
from enum import StrEnum
from typing import Any, Final, NamedTuple

LOCK_FILE: Final = ".ottla-backup-lock"
REQUEST_FILE: Final = ".ottla-backup-request"
ANSWER_FILE: Final = ".ottla-backup-answer"
LAST_BACKUP_FILE: Final = ".ottla-last-backup"
"""The command replaces it after a success. A restore gives it the backup's time, also as its content."""
FAILED_BACKUP_FILE: Final = ".ottla-backup-failed"
"""The same for a failure. The job that runs the command writes it, because the command itself may have been killed."""
PROTOCOL_VERSION: Final = 1


class Step(StrEnum):
    BEGIN = "begin"
    """Begin the hold, and answer with the cut."""
    COPY = "copy"
    """Keep the hold. There is no answer while it lasts."""
    END = "end"
    """End the hold, and confirm that it has lasted since the cut."""


class Request(NamedTuple):
    token: str
    """Identifies one run of the command."""
    step: Step
    progress: int = 0
    """Rises with each `COPY`, which shows that the command is not stuck."""

    def encode(self) -> bytes:
        text = f"{self.token} {self.step}"
        return (f"{text} {self.progress}" if self.step is Step.COPY else text).encode()

    @staticmethod
    def decode(data: bytes) -> Request:
        """Raises `ValueError`."""
        token, step, *progress = data.decode("ascii").split()
        return Request(token, Step(step), int(progress[0]) if progress else 0)


class SegmentSize(NamedTuple):
    base: int
    """The base offset or, in Jafka's format, position."""
    size_bytes: int


class LogFiles(NamedTuple):
    """The sizes of a log's growing files."""

    segments: list[SegmentSize]
    jafka_segments: list[SegmentSize]
    positions_bytes: int | None


class LogCut(NamedTuple):
    """One log. It is sent as an array, so the order of the fields is part of the protocol."""

    topic: str
    partition: int
    topic_id: str
    """In hexadecimal, as in `partition.metadata`; zeros without that file."""
    end_offset: int
    """-1 if the log is not open."""
    is_offline: bool
    files: LogFiles
    is_created: bool = True
    is_stray: bool = False
    """True if the metadata has no such partition."""

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.partition}"


class DirectoryCut(NamedTuple):
    logs: list[LogCut]
    texts: dict[str, str]
    """The content of the files that are written from memory, by name."""


class Cut(NamedTuple):
    """Where each log ended at one instant."""

    directories: dict[str, DirectoryCut]
    """By directory id."""
    unlisted: dict[str, str]
    """By the name of a log, why the broker cannot say which files it has."""
    time_ms: int


class Answer(NamedTuple):
    """The cut, or else the end of the hold. That is a confirmation, unless it has an `error`."""

    token: str
    run_id: str
    """Identifies the broker's process, because the cut and the confirmation must come from the same one."""
    cut: Cut | None = None
    error: str | None = None
    version: int = PROTOCOL_VERSION

    def encode(self) -> bytes:
        fields: dict[str, object] = {"version": self.version, "token": self.token, "run": self.run_id}
        if self.cut is None:
            fields["error"] = self.error
        else:
            fields |= {"cut": self.cut.directories, "unlisted": self.cut.unlisted, "time_ms": self.cut.time_ms}
        return json.dumps(fields).encode()

    @staticmethod
    def decode(data: bytes) -> Answer:
        """Of another version, only the token is read. Raises `ValueError`."""
        try:
            fields = json.loads(data)
            if fields["version"] != PROTOCOL_VERSION:
                return Answer(fields["token"], "", version=fields["version"])
            cut = _decode_cut(fields) if "cut" in fields else None
            return Answer(fields["token"], fields["run"], cut, fields.get("error"))
        except (LookupError, TypeError) as error:
            raise ValueError(f"invalid answer: {error!r}") from error


def _decode_cut(fields: dict[str, Any]) -> Cut:
    directories = {
        key: DirectoryCut([_decode_log(log) for log in logs], texts) for key, (logs, texts) in fields["cut"].items()
    }
    return Cut(directories, fields.get("unlisted", {}), fields["time_ms"])


def _decode_log(array: list[Any]) -> LogCut:
    log = LogCut(*array)
    segments, jafka_segments, positions_bytes = log.files
    files = LogFiles(
        [SegmentSize(*one) for one in segments], [SegmentSize(*one) for one in jafka_segments], positions_bytes
    )
    return log._replace(files=files)
