"""`ottla host restore`: bring back the settings and the data of a lost host.

The fetched copy is removed last. While it exists, a repeated command knows that the restored data is its own work.
"""

import io
import os
import shutil
import tarfile
from pathlib import Path
from typing import Final

from ottla.cli.commands.host.alerts import RULES, SERVICES, restart_monitoring
from ottla.cli.commands.host.certificate import review_certificate
from ottla.cli.commands.host.history import choose_snapshot
from ottla.cli.commands.host.machine import (
    MOVE_AWAY,
    PROGRAM,
    SERVICE_USER,
    SETTINGS,
    STATE_DIRECTORY,
    HostFile,
    Machine,
)
from ottla.cli.commands.host.nightly import turn_backup_off, wait_for_backup
from ottla.cli.commands.host.repository import Repository, Snapshot
from ottla.cli.common.output import say, warn
from ottla.server.storage.backup.files import LocalBackupFiles
from ottla.server.storage.backup.state import CopyState, read_state
from ottla.server.storage.tools.ownership import give_to_owner
from ottla.toolkit.errors import Refused

FETCHED: Final = "/var/lib/ottla-fetched"
_FAILED_MARKER: Final = "restore-failed"
"""A file in the fetched copy, so that a repeated command also knows that the restored data lacks records."""


def restore_host(machine: Machine, repository: Repository, snapshot_id: str | None, *, keeps_settings: bool) -> None:
    """Restore everything, and leave the broker stopped, so that the operator can stop its clients first."""
    if machine.is_broker_running():
        raise Refused("the broker is running; to replace its data, stop it and move that data away")
    wait_for_backup(machine)
    snapshot = choose_snapshot(repository, snapshot_id)
    fetched = machine.path(FETCHED) / snapshot.id
    has_restored_data = fetched.exists() and _is_restored(machine)
    if not has_restored_data:
        _check_no_data(machine)
    turn_backup_off(machine)
    say(f"restoring {snapshot.describe()}")
    _restore_settings(machine, repository, snapshot, keeps_settings=keeps_settings)
    machine.run("systemctl", "daemon-reload")
    if not has_restored_data:
        _prepare_directories(machine)
        _restore_data(machine, repository, snapshot, fetched)
    for directory in machine.data_directories():
        give_to_owner(directory)
    repository.run("unlock", "--remove-all")  # a lock of the old host would fail the next backup
    if machine.path(RULES).exists():
        restart_monitoring(machine)
    else:
        warn("the backup has no alerts; set them up with `ottla host alerts`")
    review_certificate(machine)
    lacks_records = (fetched / _FAILED_MARKER).exists()
    shutil.rmtree(fetched)
    say("next, run `systemctl enable --now ottla`, repeat the erasures since the backup, and run `ottla host backup`")
    if lacks_records:
        raise Refused(
            "the host is restored, but the backup lacks records. Before you start the broker, mend them from an "
            "earlier backup; see docs/operations/repair.md"
        )


def _is_restored(machine: Machine) -> bool:
    return all(_state_of(one) == CopyState.RESTORED for one in machine.data_directories())


def _state_of(directory: str) -> str | None:
    return read_state(LocalBackupFiles(), directory)


def _check_no_data(machine: Machine) -> None:
    for directory in machine.used_data_directories():
        if _state_of(directory) != CopyState.INCOMPLETE_RESTORE:
            raise Refused(f"{directory} already has data; start the broker on it, or move its contents away first")


def _restore_settings(machine: Machine, repository: Repository, snapshot: Snapshot, *, keeps_settings: bool) -> None:
    """Restore the snapshot's part of /etc. Owners go by name, because a group has another number on each host."""
    with tarfile.open(fileobj=io.BytesIO(repository.run("dump", "--no-lock", snapshot.id, "/etc"))) as archive:
        members = archive.getmembers()
        files = [repository.environment_file, *(_read_file(archive, one) for one in members if one.isfile())]
    if any(file.path == RULES for file in files):
        for program in SERVICES:
            machine.require_program(program)
    if keeps_settings:
        files = [file for file in files if not machine.conflicts(file)]
    machine.check_conflicts(files, f"{MOVE_AWAY}, or pass --keep-settings to use them in place of the backup's")
    for member in filter(tarfile.TarInfo.isdir, members):
        machine.make_directory(machine.path(member.name), member.mode, member.uname or "root", member.gname or "root")
    machine.write(files)
    for member in filter(tarfile.TarInfo.issym, members):
        if not os.path.lexists(link := machine.path(member.name)):
            link.symlink_to(member.linkname)


def _read_file(archive: tarfile.TarFile, member: tarfile.TarInfo) -> HostFile:
    stream = archive.extractfile(member)
    assert stream is not None
    path = f"/{member.name.lstrip('/')}"
    return HostFile(path, stream.read(), member.mode, member.gname or "root", member.uname or "root")


def _prepare_directories(machine: Machine) -> None:
    """Create only the service's own directory. Another one could end up below the mount point of an absent disk."""
    _check_no_data(machine)  # the restored settings may name more directories
    machine.make_directory(machine.path(STATE_DIRECTORY), 0o700)
    for directory in map(Path, machine.data_directories()):
        if not directory.is_dir():
            raise Refused(
                f"{SETTINGS} names {directory}; mount its disk, create the directory, and repeat this command"
            )
        machine.set_access(directory, 0o700, SERVICE_USER, SERVICE_USER)


def _restore_data(machine: Machine, repository: Repository, snapshot: Snapshot, fetched: Path) -> None:
    backup = fetched / repository.find_backup(snapshot).lstrip("/")
    machine.make_directory(fetched.parent, 0o700)
    for other in fetched.parent.glob("[0-9a-f]" * len(snapshot.id)):
        if other != fetched:  # an interrupted restore of another snapshot
            shutil.rmtree(other)
    say(f"fetching the backup into {fetched}")
    repository.run("restore", "--no-lock", snapshot.id, "--target", str(fetched))
    program, settings, state = (str(machine.path(name)) for name in (PROGRAM, SETTINGS, STATE_DIRECTORY))
    (fetched / _FAILED_MARKER).touch()
    try:
        machine.run(program, "backup", "restore", str(backup), settings, "--state-dir", state)
    except Refused:
        if not _is_restored(machine):  # otherwise it has restored all that the backup has
            raise
    else:
        (fetched / _FAILED_MARKER).unlink()
