"""`ottla users`: manage SCRAM credentials."""

from collections.abc import Sequence
from typing import BinaryIO, Final

import click

from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import failed_rows, print_json, print_table, report_changes, run, warn
from ottla.cli.common.passwords import read_password
from ottla.client.admin.admin import Admin
from ottla.client.admin.users import DEFAULT_ITERATIONS, ScramMechanism
from ottla.errors import KafkaError
from ottla.toolkit.manage.rules import check_not_own_user, check_password, check_user_name

_MECHANISMS: Final = {"SCRAM-SHA-256": ScramMechanism.SHA_256, "SCRAM-SHA-512": ScramMechanism.SHA_512}
_NAMES: Final = {mechanism: name for name, mechanism in _MECHANISMS.items()}
_mechanism_option: Final = click.option(
    "-m",
    "--mechanism",
    type=click.Choice(list(_MECHANISMS), case_sensitive=False),
    help="Only this mechanism, instead of both.",
)


@click.group()
def users() -> None:
    """Create, list and delete SCRAM users. Use `ottla acls` to give them permissions."""


@users.command("set", epilog=examples("echo alice-secret | ottla users set alice"))
@click.argument("name")
@click.option("--password-file", type=click.File("rb"), help="Read the password from this file.")
@_mechanism_option
@click.option(
    "--iterations",
    type=click.IntRange(4096, 16384),
    default=DEFAULT_ITERATIONS,
    show_default=True,
    help="PBKDF2 iterations.",
)
@json_option
@bootstrap_option
def set_(
    name: str,
    password_file: BinaryIO | None,
    mechanism: str | None,
    iterations: int,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Create a user or change its password.

    The password is prompted for on a terminal and otherwise read from stdin, so that it does not show in the process
    list. Only a salted hash is sent.
    """
    password = read_password(password_file)
    check_password(password)

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            await check_user_name(admin, name)
            if mechanism is None:
                await admin.users.set_password(name, password, iterations)
            else:
                await _set_one(admin, name, password, _MECHANISMS[mechanism], iterations)
        return report_changes({name: None}, "has a new password", as_json=as_json)

    run(work())


async def _set_one(admin: Admin, name: str, password: str, mechanism: ScramMechanism, iterations: int) -> None:
    before = (await admin.users.scram_credentials([name])).get(name, [])
    await admin.users.set_scram_password(name, password, mechanism, iterations)
    for other in () if isinstance(before, KafkaError) else before:
        if other.mechanism is not mechanism:
            warn(f"the {_NAMES[other.mechanism]} password of {name} stays valid; omit --mechanism to change both")


@users.command("list", epilog=examples("ottla users list"))
@click.argument("names", nargs=-1, metavar="[NAME]...")
@json_option
@bootstrap_option
def list_(names: Sequence[str], as_json: bool, bootstrap: str) -> None:
    """List users with their mechanisms. PLAIN users are in the broker's configuration and are not listed."""

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            found = await admin.users.scram_credentials(set(names) or None)
        columns = ("user", "mechanism", "iterations")
        rows = sorted(
            (name, _NAMES[one.mechanism], one.iterations)
            for name, credentials in found.items()
            if not isinstance(credentials, KafkaError)
            for one in credentials
        )
        if as_json:
            print_json([dict(zip(columns, row, strict=True)) for row in rows])
        else:
            print_table(columns, rows)
        return failed_rows(found.items())

    run(work())


@users.command(epilog=examples("ottla users delete alice"))
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@_mechanism_option
@json_option
@bootstrap_option
def delete(names: Sequence[str], mechanism: str | None, as_json: bool, bootstrap: str) -> None:
    """Delete users' credentials. An Ottla broker also closes their connections. Their ACLs and quotas remain.

    Deleting the user that you are logged in as is a likely mistake.
    """

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            check_not_own_user(admin, names, mechanism)
            results = {name: await _delete(admin, name, mechanism) for name in dict.fromkeys(names)}
        return report_changes(results, "deleted", as_json=as_json)

    run(work())


async def _delete(admin: Admin, name: str, mechanism: str | None) -> KafkaError | None:
    try:
        if mechanism is None:
            await admin.users.delete(name)
        else:
            await admin.users.remove_scram_password(name, _MECHANISMS[mechanism])
    except KafkaError as error:
        return error
    return None
