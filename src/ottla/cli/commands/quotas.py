"""`ottla quotas`: list, set and unset client quotas."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from math import inf
from typing import Any, Final

import click

from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option, parse_settings
from ottla.cli.common.output import DONE, print_json, print_table, report_changes, run, say
from ottla.client.admin.admin import Admin
from ottla.client.admin.users import DEFAULT_ENTITY, QuotaEntity
from ottla.common.config.quota_settings import IP_QUOTAS, USER_AND_CLIENT_QUOTAS
from ottla.common.inputs.doubts import doubt
from ottla.common.security.acl_checks import user_problem
from ottla.errors import KafkaError

_ENTITY_TYPES: Final = {"user": "user", "client_id": "client id", "ip": "IP address"}


def _entity_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --user, --client-id, --ip and their --default forms, passed as `entity`."""

    @wraps(command)
    def invoke(**values: Any) -> None:
        names = {}
        for field, noun in _ENTITY_TYPES.items():
            name, is_default = values.pop(field), values.pop(f"default_{field}")
            if is_default and name is not None:
                raise click.UsageError(f"give either one {noun} or the default, not both")
            names[field] = DEFAULT_ENTITY if is_default else name
        command(entity=QuotaEntity(**names), **values)

    decorated: Callable[..., None] = invoke
    for field, noun in reversed(_ENTITY_TYPES.items()):
        flag = field.replace("_", "-")
        decorated = click.option(f"--default-{flag}", is_flag=True, help=f"Each {noun} without its own quota.")(
            decorated
        )
        decorated = click.option(f"--{flag}", help=f"This {noun}.")(decorated)
    return decorated


@click.group()
def quotas() -> None:
    """List, set and unset client quotas.

    A user, a client id or a pair of both can have producer_byte_rate, consumer_byte_rate, request_percentage and
    controller_mutation_rate. An IP address can have connection_creation_rate. Rates are per second and broker.
    """


@quotas.command(
    "set",
    epilog=examples(
        "ottla quotas set --user alice producer_byte_rate=1048576",
        "ottla quotas set --default-ip connection_creation_rate=100",
    ),
)
@click.argument("settings", nargs=-1, required=True, metavar="QUOTA=VALUE...")
@_entity_options
@json_option
@bootstrap_option
def set_(settings: Sequence[str], entity: QuotaEntity, as_json: bool, bootstrap: str) -> None:
    """Set the given quotas and keep all others."""
    if entity.user is not None and (problem := user_problem(entity.user)):
        doubt(f"the quota may apply to nobody: {problem}")
    _alter(entity, {key: _parse_value(key, text) for key, text in parse_settings(settings).items()}, as_json, bootstrap)


@quotas.command("list", epilog=examples("ottla quotas list", "ottla quotas list --user alice --json"))
@_entity_options
@json_option
@bootstrap_option
def list_(entity: QuotaEntity, as_json: bool, bootstrap: str) -> None:
    """List all quotas, or those set for a user, client id or address."""

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            found = await admin.users.quotas(entity)
        columns = (*QuotaEntity._fields, "quota", "value")
        rows = [
            (*one, key, int(value) if value.is_integer() else value)
            for one in sorted(found, key=_label)
            for key, value in sorted(found[one].items())
        ]
        if as_json:
            print_json([dict(zip(columns, row, strict=True)) for row in rows])
        else:
            print_table([column.replace("_", " ") for column in columns], rows)
        return DONE

    run(work())


@quotas.command(epilog=examples("ottla quotas unset --user alice producer_byte_rate"))
@click.argument("keys", nargs=-1, required=True, metavar="QUOTA...")
@_entity_options
@json_option
@bootstrap_option
def unset(keys: Sequence[str], entity: QuotaEntity, as_json: bool, bootstrap: str) -> None:
    """Remove quotas, so that the next less specific ones apply."""
    _alter(entity, dict.fromkeys(keys), as_json, bootstrap)


def _parse_value(key: str, text: str) -> float:
    with suppress(ValueError):
        if 0 < float(text) < inf:
            return float(text)
    raise click.BadParameter(f"{key} must be a positive number, not {text!r}")


def _alter(entity: QuotaEntity, changes: Mapping[str, float | None], as_json: bool, bootstrap: str) -> None:
    if not entity.parts:
        raise click.UsageError("name whom the quota is for, with --user, --client-id, --ip or a --default option")
    known = USER_AND_CLIENT_QUOTAS if entity.ip is None else IP_QUOTAS
    if unknown := changes.keys() - known.keys():
        raise click.BadParameter(f"unknown quota {min(unknown)!r}; expected one of {', '.join(known)}")

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            if None in changes.values():
                with suppress(KafkaError):  # a change does not require the permission to read quotas
                    if unset := changes.keys() - (await admin.users.quotas(entity)).get(entity, {}).keys():
                        say(f"{_label(entity)} has no {min(unset)} to unset; see `ottla quotas list`")
            results = await admin.users.alter_quotas({entity: changes}, return_errors=True)
        return report_changes({_label(one): error for one, error in results.items()}, "changed", as_json=as_json)

    run(work())


def _label(entity: QuotaEntity) -> str:
    return ", ".join(f"{kind} {DEFAULT_ENTITY if name is None else name}" for kind, name in entity.parts)
