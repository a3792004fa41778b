"""Which backup `ottla host restore` takes, and whether the nightly backups continue each other.

The latest one is not always the right one. A replaced host that is switched on again sends its stale data to the same
repository, and so does a broker that has started on an empty directory. The metadata in each backup tells them apart.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from ottla.cli.commands.host.alerts import end_alert, raise_alert
from ottla.cli.commands.host.machine import Machine
from ottla.cli.commands.host.repository import Repository, Snapshot
from ottla.cli.common.output import count_text, say, warn
from ottla.model import METADATA_PARTITION
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.logdir.directory import META_PROPERTIES, LocalLogDirectory
from ottla.toolkit.errors import Refused
lazy from ottla.server.engines.expected_logs import read_metadata

_ALERT: Final = "OttlaBackupsMixed"


class Origin(NamedTuple):
    """One copy of a broker's data, from its creation or restore on. Each of its backups continues the previous one."""

    cluster_id: str
    directory_id: bytes | None
    """That of the metadata's directory. Emptying the directory changes it, even if the cluster id is configured."""
    restored_ms: int
    """0 if the data was never restored."""

    def describe(self) -> str:
        restored = datetime.fromtimestamp(self.restored_ms / 1000, UTC)
        past = f"restored at {restored:%Y-%m-%d %H:%M:%S %Z}" if self.restored_ms else "never restored"
        return f"cluster {self.cluster_id}, {past}"


def choose_snapshot(repository: Repository, wanted: str | None) -> Snapshot:
    """Return the successful backup with a short or full id, or else the latest, if that continues the earlier ones."""
    found = [one for one in repository.snapshots() if wanted is None or wanted.startswith(one.id)]
    if not found:
        which = "" if wanted is None else f" with the id {wanted}"
        raise Refused(f"the repository has no successful backup{which}; see: ottla host snapshots")
    if len(found) > 1:
        say(f"comparing the metadata of {count_text(len(found), 'backup')}")
        _check_latest(found[-1], _read_origins(repository, found))
    return found[-1]


def alert_if_mixed(machine: Machine, repository: Repository, snapshots: list[Snapshot]) -> None:
    """Warn and raise an alert if the last backup does not continue the one before it, and otherwise end the alert.

    If either cannot be read, the alert stays as it is.
    """
    compared = snapshots[-2:]
    origins = _read_origins(repository, compared)
    if len(origins) < len(compared):
        return
    if not origins or len(find_candidates(origins)) == 1:
        end_alert(machine, _ALERT)
        return
    both = " and ".join(f"{one.describe()} ({origin.describe()})" for one, origin in origins.items())
    summary = (
        f"the last two backups are of different copies of the data: {both}. They are pruned as one series, so one copy "
        "can displace the other's backups. If a replaced host has come back, switch it off. If the broker has started "
        "empty, restore it or give it a new repository"
    )
    warn(summary)
    raise_alert(machine, _ALERT, summary)


def find_candidates(origins: Mapping[Snapshot, Origin]) -> list[Snapshot]:
    """Return the last backup of each origin that no restore has replaced. `origins` is in the order of time.

    The first is that of the broker in service: the most recently restored origin or, without a restore, the oldest.
    """
    last_backups = {origin: snapshot for snapshot, origin in origins.items()}
    in_service = max(last_backups, key=lambda origin: origin.restored_ms)
    expected = last_backups.pop(in_service)
    return [expected, *(one for one in last_backups.values() if one.time.timestamp() * 1000 > in_service.restored_ms)]


def _check_latest(latest: Snapshot, origins: Mapping[Snapshot, Origin]) -> None:
    """Name the backups to choose from. Raise `Refused` unless the latest is that of the broker in service."""
    candidates = find_candidates(origins) if latest in origins else [latest]
    if candidates == [latest]:
        return
    for one in candidates:
        say(f"{one.describe()}: {origins[one].describe()}")
    if candidates[0] != latest:
        raise Refused(
            f"the latest backup, {latest.id}, does not continue {candidates[0].id}, as when a replaced host has come "
            f"back or a broker has started empty; add `--snapshot {candidates[0].id}` if that was an accident, "
            f"or `--snapshot {latest.id}` if it was intended"
        )
    warn(f"these backups are of different copies of the data; records that only another has are not in {latest.id}")


def _read_origins(repository: Repository, snapshots: list[Snapshot]) -> dict[Snapshot, Origin]:
    return {one: origin for one in snapshots if (origin := _read_origin(repository, one)) is not None}


def _read_origin(repository: Repository, snapshot: Snapshot) -> Origin | None:
    """Fetch and replay a backup's metadata. If that fails, only warn: a damaged old backup must not stop a restore."""
    filesystem = read_only_filesystem()
    with TemporaryDirectory() as target:
        if repository.fetch_files(snapshot, (META_PROPERTIES, str(METADATA_PARTITION)), target):
            for log in Path(target).rglob(str(METADATA_PARTITION)):
                if (metadata := read_metadata(filesystem, str(log.parent))) is not None:
                    meta = LocalLogDirectory(filesystem, str(log.parent)).read_meta()
                    assert meta is not None
                    return Origin(meta.cluster_id, meta.directory_id, read_restore_mark(metadata).time_ms)
    warn(f"cannot read the metadata of {snapshot.describe()}, so it is not compared with the other backups")
    return None
