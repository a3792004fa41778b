"""The arguments of `ottla host`."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

import click

from ottla.cli.common.options import examples, json_option, strict_option
from ottla.cli.common.output import DONE, print_json, print_table, run_blocking
lazy from ottla.cli.commands.host.alerts import move_to_loopback, set_up_alerts
lazy from ottla.cli.commands.host.broker import set_up_broker
lazy from ottla.cli.commands.host.certificate import Certificate, renew_certificate
lazy from ottla.cli.commands.host.history import alert_if_mixed
lazy from ottla.cli.commands.host.machine import Machine
lazy from ottla.cli.commands.host.mail import Mail
lazy from ottla.cli.commands.host.nightly import set_up_backup
lazy from ottla.cli.commands.host.repository import Repository
lazy from ottla.cli.commands.host.restore import restore_host
lazy from ottla.cli.common.passwords import read_password

_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)
_RENEWED_FILE: Final = click.Path(dir_okay=False, path_type=Path)
"""The renewal itself refuses a missing file, so that this raises its alert too."""
_HOST_NAME: Final = r"[\w-]+(\.[\w-]+)*|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:]*"
_MAIL_ADDRESS: Final = r"[\w.+=%'&/-]+@[\w.-]+"
_KEY_HELP: Final = "The certificate's private key, without a password."

_environment_argument: Final = click.argument("file", metavar="[restic.env]", required=False, type=_FILE)


@click.group()
def host() -> None:
    """Set up or restore a production host with systemd.

    Run these commands as root, after `contrib/install --no-start`. They replace no file of yours, and can be repeated
    after an interruption.
    """


@host.command(epilog=examples("ottla host init kafka.example.com --tls-cert fullchain.pem --tls-key privkey.pem"))
@click.argument("name")
@click.option("--tls-cert", type=_FILE, required=True, help="The PEM certificate chain for NAME.")
@click.option("--tls-key", type=_FILE, required=True, help=_KEY_HELP)
@click.option("--tls-ca", type=_FILE, help="The certificate of your own authority, if the system does not trust it.")
@click.option(
    "--max-bytes",
    type=click.IntRange(min=1_000_000_000),
    metavar="BYTES",
    help="The size above which the largest topics refuse records. Default: 40% of the disk's free space.",
)
@json_option
@strict_option
def init(name: str, tls_cert: Path, tls_key: Path, tls_ca: Path | None, max_bytes: int | None, as_json: bool) -> None:
    """Start a new broker with TLS, logins and ACLs, which clients reach at NAME.

    Its settings, its certificate and the login of the super user admin are written to /etc/ottla. The command ends
    by logging in at NAME. To correct a mistyped NAME, repeat it, which restarts the broker. If NAME does not lead to
    this host yet, add --no-strict.
    """
    if not re.fullmatch(_HOST_NAME, name, re.ASCII):
        raise click.UsageError(f"expected a host name without a port, such as kafka.example.com, but got {name!r}")
    certificate = Certificate(tls_cert, tls_key, tls_ca)
    _change_host(lambda machine: set_up_broker(machine, name, certificate, max_bytes), as_json)


@host.command("certificate", epilog=examples("ottla host certificate --tls-cert fullchain.pem --tls-key privkey.pem"))
@click.option("--tls-cert", type=_RENEWED_FILE, required=True, help="The PEM certificate chain for the broker's name.")
@click.option("--tls-key", type=_RENEWED_FILE, required=True, help=_KEY_HELP)
@json_option
def renew(tls_cert: Path, tls_key: Path, as_json: bool) -> None:
    """Check a new certificate as the administrator's client would, and give the broker a copy.

    The script /etc/ottla/copy-certificate then repeats this command with the same files.
    """
    _change_host(lambda machine: renew_certificate(machine, tls_cert, tls_key), as_json)


@host.command(
    epilog=examples("ottla host alerts ann@example.com --smtp smtp.example.com:465 --smtp-user ottla@example.com")
)
@click.argument("address")
@click.option("--smtp", required=True, metavar="HOST:PORT", help="The mail server. Off loopback, it must offer TLS.")
@click.option("--smtp-user", default="", metavar="NAME", help="The login at the mail server.")
@click.option("--password-file", type=click.File("rb"), help="Read the login's password from this file.")
@click.option("--from", "sender", metavar="ADDRESS", help="The sender. Default: the login if it has an @, or ADDRESS.")
@json_option
def alerts(
    address: str, smtp: str, smtp_user: str, password_file: BinaryIO | None, sender: str | None, as_json: bool
) -> None:
    """Have Prometheus and Alertmanager mail the broker's alerts to ADDRESS, and send a trial alert.

    The password is prompted for on a terminal, and otherwise read from stdin.
    """
    sender = sender or (smtp_user if "@" in smtp_user else address)
    for one in (address, sender):
        if not re.fullmatch(_MAIL_ADDRESS, one, re.ASCII):
            raise click.UsageError(f"expected one mail address, such as ann@example.com, but got {one!r}")
    if password_file is not None and not smtp_user:
        raise click.UsageError("--password-file needs --smtp-user")

    def change(machine: Machine) -> None:
        move_to_loopback(machine)  # first, so that no failure or abandoned prompt leaves the ports open
        password = read_password(password_file) if smtp_user else ""
        if smtp_user and not (password and password.isprintable()):
            raise click.UsageError("--smtp-user needs a password, as one line of text")
        set_up_alerts(machine, Mail(address, sender, smtp, smtp_user, password))

    _change_host(change, as_json)


@host.command(epilog=examples("ottla host backup restic.env"))
@_environment_argument
@json_option
def backup(file: Path | None, as_json: bool) -> None:
    """Turn the nightly backup on, and take a backup now.

    The file has RESTIC_REPOSITORY, RESTIC_PASSWORD and the storage's credentials. It is copied to
    /etc/ottla/restic.env, which is also the default. A missing repository is created, and another broker's is refused.
    """
    _change_host(lambda machine: set_up_backup(machine, Repository(machine, file)), as_json)


@host.command(epilog=examples("ottla host snapshots restic.env"))
@_environment_argument
@click.option("--alert", is_flag=True, help="Raise an alert if the last backup does not continue the one before it.")
@json_option
def snapshots(file: Path | None, alert: bool, as_json: bool) -> None:
    """List the successful backups in the repository, oldest first."""

    def work() -> int:
        machine = Machine()
        repository = Repository(machine, file)
        found = repository.snapshots()
        if alert:
            alert_if_mixed(machine, repository, found)
        if as_json:
            print_json([{"id": one.id, "time_ms": int(one.time.timestamp() * 1000), "host": one.host} for one in found])
        else:
            print_table(
                ("id", "time", "host"), [(one.id, one.time.isoformat(" ", "seconds"), one.host) for one in found]
            )
        return DONE

    run_blocking(work)


@host.command(epilog=examples("ottla host restore restic.env"))
@_environment_argument
@click.option("--snapshot", metavar="ID", help="An id from `ottla host snapshots`. Default: the latest backup.")
@click.option("--keep-settings", is_flag=True, help="Keep this host's files in /etc where the backup's differ.")
@json_option
def restore(file: Path | None, snapshot: str | None, keep_settings: bool, as_json: bool) -> None:
    """Restore the settings, alerts and data of a lost host, without starting the broker.

    The old host must be off, because its locks in the repository are removed. The nightly backup is turned off. If the
    latest backup does not continue the earlier ones, the command stops and names those to choose from.
    """

    def change(machine: Machine) -> None:
        restore_host(machine, Repository(machine, file), snapshot, keeps_settings=keep_settings)

    _change_host(change, as_json)


def _change_host(change: Callable[[Machine], None], as_json: bool) -> None:
    def work() -> int:
        machine = Machine()
        machine.require_service()
        change(machine)
        if as_json:
            print_json({"files": machine.written})
        return DONE

    run_blocking(work)
