"""`ottla host backup`: turn the nightly job on. A restore turns it off."""

import time
from pathlib import Path
from typing import Final

from ottla.cli.commands.host.machine import Machine
from ottla.cli.commands.host.repository import ENVIRONMENT_FILE, Repository
from ottla.cli.common.output import say, warn
from ottla.common.config.properties import read_properties
from ottla.server.storage.logdir.directory import META_PROPERTIES
from ottla.toolkit.errors import Refused

_TIMER: Final = "ottla-backup.timer"


def set_up_backup(machine: Machine, repository: Repository) -> None:
    """Enable the timer and take a backup, unless the repository belongs to another broker."""
    if not machine.is_broker_running():
        raise Refused("the broker is not running; run `ottla host init`, or `systemctl enable --now ottla`")
    machine.check_conflicts([repository.environment_file])
    repository.create_if_missing()
    _check_same_cluster(machine, repository)
    machine.write([repository.environment_file])
    machine.run("systemctl", "enable", "--quiet", "--now", _TIMER)
    say("taking a backup; to follow it, run: journalctl -f -u ottla-backup")
    machine.run("systemctl", "start", "ottla-backup")
    say(f"the nightly backup is on; keep a copy of {ENVIRONMENT_FILE} elsewhere, because no backup has it")
    _warn_if_on_own_disk(machine, repository)


def turn_backup_off(machine: Machine) -> None:
    """Disable the timer, which could make restored data the latest backup before the operator has checked it."""
    if any(machine.attempt("systemctl", question, _TIMER).returncode == 0 for question in ("is-enabled", "is-active")):
        machine.run("systemctl", "disable", "--quiet", "--now", _TIMER)
        say("the nightly backup is off until you run `ottla host backup`")


def wait_for_backup(machine: Machine) -> None:
    """Let a running job end, because it may be sending the last copy of the data. Its unit has the deadline."""
    if _is_job_running(machine):
        say("waiting for the running backup; to give it up, run: systemctl stop ottla-backup")
        while _is_job_running(machine):
            time.sleep(1)


def _is_job_running(machine: Machine) -> bool:
    return machine.attempt("systemctl", "is-active", "ottla-backup").stdout.strip() in (b"activating", b"deactivating")


def _check_same_cluster(machine: Machine, repository: Repository) -> None:
    """The job prunes a repository as one series, so a new, empty broker would push out the backups of a lost one.

    Any backup counts, because a restore may have passed over the latest ones.
    """
    snapshots = repository.snapshots()
    cluster_id = read_properties(str(Path(machine.data_directories()[0], META_PROPERTIES))).get("cluster.id", "")
    if snapshots and cluster_id not in map(repository.read_cluster_id, reversed(snapshots)):
        raise Refused(
            f"the repository has backups, but none of this broker's cluster {cluster_id}; "
            "give this broker a repository of its own, or bring the other broker back with `ottla host restore`"
        )


def _warn_if_on_own_disk(machine: Machine, repository: Repository) -> None:
    directory = repository.find_directory()
    own_disks = {path.stat().st_dev for path in (machine.path("/"), *map(Path, machine.used_data_directories()))}
    if directory is not None and directory.stat().st_dev in own_disks:
        warn(
            f"the repository is the directory {directory} on this host's own disk, and would be lost with that disk; "
            f"mount remote storage there, or give RESTIC_REPOSITORY in {ENVIRONMENT_FILE} a prefix such as s3:"
        )
