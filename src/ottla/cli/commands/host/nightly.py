"""`ottla host backup`: turn the nightly job on."""

from __future__ import annotations

from pathlib import Path

from ottla.cli.commands.host.machine import Machine
from ottla.cli.commands.host.repository import ENVIRONMENT_FILE, Repository
from ottla.cli.common.output import Refused, say
from ottla.config.properties import read_properties
from ottla.storage.logdir.directory import META_PROPERTIES


def set_up_backup(machine: Machine, repository: Repository) -> None:
    """Enable the timer and take a backup, unless the repository belongs to another broker."""
    if not machine.is_broker_running():
        raise Refused("the broker is not running; run `ottla host init`, or `systemctl enable --now ottla`")
    machine.check_conflicts([repository.environment_file])
    repository.create_if_missing()
    _check_same_cluster(machine, repository)
    machine.write([repository.environment_file])
    machine.run("systemctl", "enable", "--quiet", "--now", "ottla-backup.timer")
    say("taking a backup; to follow it, run: journalctl -f -u ottla-backup")
    machine.run("systemctl", "start", "ottla-backup")
    say(f"the nightly backup is on; keep a copy of {ENVIRONMENT_FILE} elsewhere, because no backup has it")


def _check_same_cluster(machine: Machine, repository: Repository) -> None:
    """The job prunes a repository as one series, so a new, empty broker would push out the backups of a lost one."""
    snapshots = repository.snapshots()
    if not snapshots:
        return
    theirs = repository.read_cluster_id(snapshots[-1])
    ours = read_properties(str(Path(machine.data_directories()[0], META_PROPERTIES))).get("cluster.id")
    if theirs != ours:
        raise Refused(
            f"the latest backup in the repository is of cluster {theirs}, but this broker is of {ours}; "
            "give it a repository of its own, or bring the other broker back with `ottla host restore`"
        )
