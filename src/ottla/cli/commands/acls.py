"""`ottla acls`: add, list, delete and explain access control entries."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum
from functools import wraps
from typing import Any, Final, NamedTuple

import click

from ottla.acls import (
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
    deciding_acl,
    parse_super_users,
)
from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import DONE, FAILED, failed_rows, print_json, print_line, print_table, run, say, warn
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.controller import only
from ottla.common.inputs.doubts import doubt, only_warning
from ottla.common.protocol.apis import ApiKey
from ottla.common.security.acl_checks import acl_problems, host_problem, name_problem, principal_problem
from ottla.errors import ClusterAuthorizationFailed, KafkaError, SecurityDisabled
from ottla.toolkit.errors import Refused
from ottla.toolkit.manage.permissions import cluster_denial, require_api
from ottla.toolkit.manage.rules import check_acls, parse_principal

SUPER_USERS: Final = "super.users"
ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"

type Named = list[tuple[Resource, str]]
type Command = Callable[..., None]


def _word(member: IntEnum) -> str:
    return member.name.lower().replace("_", "-")


_OPERATIONS: Final = {_word(operation): operation for operation in Operation if operation > Operation.ANY}
_OPERATION: Final = click.Choice(list(_OPERATIONS), case_sensitive=False)
_NAMED_TYPES: Final = (
    Resource.TOPIC,
    Resource.GROUP,
    Resource.TRANSACTIONAL_ID,
    Resource.DELEGATION_TOKEN,
    Resource.USER,
)


def _principal(name: str) -> str:
    if not name:
        raise click.BadParameter("the principal must not be empty")
    return parse_principal(name)


def _check_host(ctx: click.Context, parameter: click.Parameter, host: str | None) -> str | None:
    if host is not None and (problem := host_problem(host)):
        raise click.BadParameter(problem)
    return host


def _resource_options(command: Command) -> Command:
    """Add --topic, --group and the like, passed together as `resources`."""

    @wraps(command)
    def invoke(cluster: bool, **values: Any) -> None:
        resources = [(kind, name) for kind in _NAMED_TYPES for name in values.pop(kind.name.lower())]
        command(resources=resources + [(Resource.CLUSTER, CLUSTER_NAME)] * cluster, **values)

    decorated: Command = click.option("--cluster", is_flag=True, help="The cluster itself.")(invoke)
    for kind in reversed(_NAMED_TYPES):
        flag, text = f"--{_word(kind)}", f"A {_word(kind).replace('-', ' ')}."
        if kind is Resource.USER:
            flag, text = "--token-owner", "A principal as the owner of delegation tokens."
        decorated = click.option(flag, kind.name.lower(), multiple=True, metavar="NAME", help=text)(decorated)
    return decorated


def _filter_options(command: Command) -> Command:
    """Add the arguments that select ACLs, passed as `filters`."""

    @click.argument("principal", required=False)
    @click.argument("operations", nargs=-1, type=_OPERATION, metavar="[OPERATION]...")
    @_resource_options
    @click.option("--prefixed", "pattern", flag_value="PREFIXED", help="Only ACLs whose name is a prefix.")
    @click.option("--literal", "pattern", flag_value="LITERAL", help="Only ACLs whose name is exact, or `*`.")
    @click.option("--match", "pattern", flag_value="MATCH", help="Also prefixes and `*` that cover the resource.")
    @click.option("--allow", "permission", flag_value="ALLOW", help="Only ACLs that allow.")
    @click.option("--deny", "permission", flag_value="DENY", help="Only ACLs that deny.")
    @click.option("--host", help="Only ACLs with exactly this host.")
    @wraps(command)
    def invoke(
        principal: str | None,
        operations: Sequence[str],
        resources: Named,
        pattern: str | None,
        permission: str | None,
        host: str | None,
        **values: Any,
    ) -> None:
        base = AclFilter(
            principal=principal if principal is None or ":" in principal else _principal(principal),
            pattern=Pattern[pattern or "ANY"],
            permission=Permission[permission or "ANY"],
            host=host,
        )
        filters = [base._replace(resource=kind, name=name) for kind, name in resources] or [base]
        filters = [one._replace(operation=_OPERATIONS[word]) for one in filters for word in operations] or filters
        command(filters=filters, **values)

    return invoke


@click.group()
def acls() -> None:
    """Add, list, delete and explain ACLs.

    A PRINCIPAL is `User:NAME` or just NAME; `*` is everyone. An OPERATION is read, write, create, delete, alter,
    describe, describe-configs, alter-configs, cluster-action, idempotent-write, create-tokens, describe-tokens,
    two-phase-commit or all.
    """


@acls.command(
    epilog=examples(
        "ottla acls add alice write --topic orders",
        "ottla acls add bob read --topic orders --group billing",
        "ottla acls add '*' all --topic audit- --prefixed --deny --host 10.0.0.0/8",
    )
)
@click.argument("principal")
@click.argument("operations", nargs=-1, required=True, type=_OPERATION, metavar="OPERATION...")
@_resource_options
@click.option("--prefixed", is_flag=True, help="Treat the names as prefixes.")
@click.option("--deny", is_flag=True, help="Deny instead of allowing. A denial overrides every other ACL.")
@click.option("--host", default=WILDCARD, help="Only from this IP address or CIDR range.")
@json_option
@bootstrap_option
def add(
    principal: str,
    operations: Sequence[str],
    resources: Named,
    prefixed: bool,
    deny: bool,
    host: str,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Allow or deny each OPERATION on each resource. The name `*` covers all resources of a type.

    An ACL that could never match is a likely mistake. If it is a denial, only --force confirms it.
    """
    if not resources:
        raise click.UsageError("name a resource, for example with --topic, --group or --cluster")
    pattern = Pattern.PREFIXED if prefixed else Pattern.LITERAL
    permission = Permission.DENY if deny else Permission.ALLOW
    new = [
        Acl(_principal(principal), _OPERATIONS[word], kind, name, pattern, permission, host)
        for kind, name in resources
        for word in operations
    ]

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            await check_acls(admin, new)
            with only_warning():
                return _report(await admin.acls.create(new, return_errors=True), "added", as_json=as_json)

    run(work())


@acls.command("list", epilog=examples("ottla acls list", "ottla acls list alice --topic orders --match --json"))
@_filter_options
@json_option
@bootstrap_option
def list_(filters: Sequence[AclFilter], as_json: bool, bootstrap: str) -> None:
    """List all ACLs, or those that match."""

    async def work() -> int:
        found = await _find(filters, bootstrap)
        for acl in found:
            if acl.permission is Permission.DENY and (problem := next(acl_problems(acl), None)):
                warn(f"{acl_sentence(acl)} may never match: {problem}; replace it")
        rows = [acl_fields(acl) for acl in found]
        if as_json:
            print_json(rows)
        else:
            print_table(Acl._fields, [list(row.values()) for row in rows])
        return DONE

    run(work())


@acls.command(epilog=examples("ottla acls delete alice write --topic orders", "ottla acls delete bob --dry-run"))
@_filter_options
@click.option("--all", "deletes_all", is_flag=True, help="Required if neither a principal nor a resource is given.")
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted.")
@json_option
@bootstrap_option
def delete(filters: Sequence[AclFilter], deletes_all: bool, dry_run: bool, as_json: bool, bootstrap: str) -> None:
    """Delete the ACLs that `list` shows for the same arguments. Fails if there are none."""
    if filters[0].principal is None and filters[0].name is None and not deletes_all:
        raise click.UsageError("name a principal or a resource, or pass --all")

    async def work() -> int:
        found = await _find(filters, bootstrap)
        if not found:
            raise Refused("no ACL matches; see `ottla acls list`")
        for one in filters:
            of_resource = AclFilter(resource=one.resource, name=one.name, pattern=one.pattern)
            if not any(map(of_resource.matches, found)):
                doubt(f"no ACL matches for the {_word(one.resource)} {one.name!r}; see `ottla acls list`")
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            if dry_run:
                await require_api(admin, ApiKey.DELETE_ACLS)
                denial = await cluster_denial(admin, Operation.ALTER)
                return _report(dict.fromkeys(found, denial), "would delete", as_json=as_json)
            results = await admin.acls.delete((AclFilter(*acl) for acl in found), return_errors=True)
        errors = [result if isinstance(result, KafkaError) else None for result in results.values()]
        return _report(dict(zip(found, errors, strict=True)), "deleted", as_json=as_json)

    run(work())


class _Verdict(NamedTuple):
    is_allowed: bool
    reason: str
    acl: Acl | None = None


@acls.command(epilog=examples("ottla acls explain bob read --topic orders"))
@click.argument("principal")
@click.argument("operation", type=_OPERATION, metavar="OPERATION")
@_resource_options
@click.option("--host", callback=_check_host, help="The client's IP address, for ACLs that depend on it.")
@json_option
@bootstrap_option
def explain(principal: str, operation: str, resources: Named, host: str | None, as_json: bool, bootstrap: str) -> None:
    """Name the ACL or setting that allows or denies an operation. Exits with 1 if it is denied."""
    if len(resources) != 1:
        raise click.UsageError("name exactly one resource, for example with --topic, --group or --cluster")
    if _OPERATIONS[operation] is Operation.ALL or "/" in (host or ""):
        raise click.UsageError("explain takes a single operation and a single IP address")
    principal = _principal(principal)
    if problem := principal_problem(principal) or name_problem(Acl(principal, Operation.ALL, *resources[0])):
        warn(problem)

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            is_allowed, reason, acl = await _decide(admin, principal, _OPERATIONS[operation], *resources[0], host)
            if not is_allowed and resources[0][0] is Resource.TOPIC and operation in ("create", "delete"):
                wider = await _decide(admin, principal, _OPERATIONS[operation], Resource.CLUSTER, CLUSTER_NAME, host)
                if wider.is_allowed:
                    is_allowed, reason, acl = wider._replace(reason=f"for whole topics, on the cluster: {wider.reason}")
        if as_json:
            print_json({"is_allowed": is_allowed, "reason": reason, "acl": acl and acl_fields(acl)})
        else:
            print_line(f"{'allowed' if is_allowed else 'denied'}: {reason}")
        return DONE if is_allowed else FAILED

    run(work())


async def _decide(
    admin: Admin, principal: str, operation: Operation, resource: Resource, name: str, host: str | None
) -> _Verdict:
    try:
        covering = await admin.acls.describe(AclFilter(resource=resource, name=name, pattern=Pattern.MATCH))
    except SecurityDisabled:
        return _Verdict(True, "the cluster has no authorizer")
    settings = await _authorizer_settings(admin)
    if principal in parse_super_users(settings.get(SUPER_USERS, "")):
        return _Verdict(True, f"{principal} is in {SUPER_USERS}")
    if not covering:
        is_open = settings.get(ALLOW_EVERYONE, "").lower() == "true"
        return _Verdict(is_open, f"the resource has no ACL, and {ALLOW_EVERYONE} is {str(is_open).lower()}")
    for other in covering:
        if host is None and other.host != WILDCARD and other.applies_to(principal, other.host, operation):
            warn(f"ignored without --host: {acl_sentence(other)}")
    acl = deciding_acl(covering, principal, host or WILDCARD, operation)
    if acl is None:
        return _Verdict(False, f"no ACL on the resource allows {principal} to {_word(operation)}")
    implication = "" if acl.operation in (operation, Operation.ALL) else f", which implies {_word(operation)}"
    return _Verdict(acl.permission is Permission.ALLOW, f"ACL {acl_sentence(acl)}{implication}", acl)


async def _authorizer_settings(admin: Admin) -> dict[str, str]:
    """Return the settings that the cluster reveals. Apache Kafka hides both."""
    keys, settings = (SUPER_USERS, ALLOW_EVERYONE), {}
    broker = ConfigResource.broker((await admin.describe_cluster()).brokers[0].node_id)
    with suppress(ClusterAuthorizationFailed):
        entries = only(await admin.describe_configs([broker], keys))
        settings = {key: entry.value for key, entry in entries.items() if entry.value is not None}
    if hidden := [key for key in keys if key not in settings]:
        say(f"cannot read {' and '.join(hidden)}; assuming the default")
    return settings


async def _find(filters: Sequence[AclFilter], bootstrap: str) -> list[Acl]:
    async with Admin(bootstrap, cluster=cluster_settings()) as admin:
        found = {acl for one in filters for acl in await admin.acls.describe(one)}
        # The literal text comes first, so that an ACL stored without the type can be deleted on its own.
        if not found and (typed := filters[0].principal) and (principal := parse_principal(typed)) != typed:
            found = {acl for one in filters for acl in await admin.acls.describe(one._replace(principal=principal))}
        return sorted(found)


def acl_fields(acl: Acl) -> dict[str, str]:
    return {key: _word(value) if isinstance(value, IntEnum) else value for key, value in acl._asdict().items()}


def acl_sentence(acl: Acl) -> str:
    prefix = " prefix" if acl.pattern is Pattern.PREFIXED else ""
    origin = "" if acl.host == WILDCARD else f" from {acl.host}"
    resource = f"{_word(acl.resource)}{prefix} {acl.name}"
    return f"{_word(acl.permission)} {acl.principal} {_word(acl.operation)} on {resource}{origin}"


def _report(results: Mapping[Acl, KafkaError | None], done: str, *, as_json: bool) -> int:
    if as_json:
        print_json([{**acl_fields(acl), "error": error and error.name} for acl, error in results.items()])
    else:
        for acl, error in results.items():
            if error is None:
                print_line(f"{done}: {acl_sentence(acl)}")
    return failed_rows((acl_sentence(acl), error) for acl, error in results.items())
