"""`kafka-acls --add`, with which init services restrict topics. It adds the same ACLs as Kafka's script."""

from collections.abc import Iterator, Sequence
from typing import Final, NoReturn

from ottla.acls import CLUSTER_NAME, WILDCARD, Acl, Operation, Pattern, Permission, Resource
from ottla.cli.common.output import DONE, InvalidCommandLine, print_line, run
from ottla.cli.kafka_scripts.connection import CONNECTION_OPTIONS, connected
from ottla.cli.kafka_scripts.options import Options, UnknownOption, Unsupported
from ottla.common.security.acl_checks import operation_problem

_RESOURCE_OPTIONS: Final = {
    "topic": Resource.TOPIC,
    "group": Resource.GROUP,
    "transactional-id": Resource.TRANSACTIONAL_ID,
    "delegation-token": Resource.DELEGATION_TOKEN,
    "user-principal": Resource.USER,
}
_WITH_VALUE: Final = (
    *(*CONNECTION_OPTIONS, *_RESOURCE_OPTIONS, "operation", "resource-pattern-type"),
    *("allow-principal", "allow-host", "deny-principal", "deny-host"),
)
_FLAGS: Final = ("add", "cluster", "producer", "consumer", "idempotent", "force")
_ROLES: Final = {
    "producer": {
        Resource.TOPIC: (Operation.WRITE, Operation.DESCRIBE, Operation.CREATE),
        Resource.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE),
    },
    "consumer": {Resource.TOPIC: (Operation.READ, Operation.DESCRIBE), Resource.GROUP: (Operation.READ,)},
}
_OPERATIONS: Final = {one.name.replace("_", ""): one for one in Operation if one > Operation.ANY}


def main(words: Sequence[str]) -> NoReturn:
    """Run one command line."""
    run(_add(words))


async def _add(words: Sequence[str]) -> int:
    try:
        options = Options(words, _WITH_VALUE, _FLAGS)
    except UnknownOption as error:
        raise Unsupported(f"kafka-acls --{error.name}", "acls") from None
    if "add" not in options:
        raise Unsupported("kafka-acls without --add", "acls")
    acls = _read_acls(options)
    async with connected(options) as admin:
        await admin.acls.create(acls)
    for acl in acls:
        print_line(
            f"Added ACL for {acl.resource.name} {acl.name} ({acl.pattern.name}): (principal={acl.principal}, "
            f"host={acl.host}, operation={acl.operation.name}, permissionType={acl.permission.name})"
        )
    return DONE


def _read_acls(options: Options) -> list[Acl]:
    _check_roles(options)
    pattern = _read_pattern(options)
    resources = [(kind, name.strip()) for option, kind in _RESOURCE_OPTIONS.items() for name in options.texts(option)]
    if "cluster" in options or "idempotent" in options:
        resources.append((Resource.CLUSTER, CLUSTER_NAME))
    if not resources:
        raise InvalidCommandLine("You must provide at least one resource, such as --topic, --group or --cluster")
    subjects = list(_read_subjects(options))
    if not subjects:
        raise InvalidCommandLine("You must specify one of: --allow-principal, --deny-principal")
    acls = [
        Acl(
            principal, operation, kind, name, Pattern.LITERAL if kind is Resource.CLUSTER else pattern, permission, host
        )
        for kind, name in resources
        for operation in _read_operations(options, kind)
        for principal, permission, host in subjects
    ]
    if problem := next(filter(None, map(operation_problem, acls)), None):
        raise InvalidCommandLine(problem)
    return list(dict.fromkeys(acls))


def _check_roles(options: Options) -> None:
    """`--producer` and `--consumer` stand for the operations that such a client needs."""
    for role in filter(options.__contains__, _ROLES):
        for other in filter(options.__contains__, ("operation", "deny-principal", "deny-host")):
            raise InvalidCommandLine(f'Option "[{role}]" can\'t be used with option "[{other}]"')
        if "topic" not in options:
            raise InvalidCommandLine(f"With --{role} you must specify a --topic")
    if "consumer" in options and "group" not in options:
        raise InvalidCommandLine("With --consumer you must specify a --group")
    if "producer" not in options:
        if "idempotent" in options:
            raise InvalidCommandLine("The --idempotent option is only available if --producer is set")
        if "consumer" in options and ("cluster" in options or "transactional-id" in options):
            raise InvalidCommandLine("With --consumer you must specify neither --cluster nor --transactional-id")


def _read_pattern(options: Options) -> Pattern:
    name = (options.text("resource-pattern-type") or "literal").upper()
    if name not in ("LITERAL", "PREFIXED"):
        raise InvalidCommandLine(f"A --resource-pattern-type of {name} is not valid when adding ACLs")
    return Pattern[name]


def _read_subjects(options: Options) -> Iterator[tuple[str, Permission, str]]:
    """Yield each principal with its permission and host."""
    for word, permission in (("allow", Permission.ALLOW), ("deny", Permission.DENY)):
        for principal in options.texts(f"{word}-principal"):
            if ":" not in principal:
                raise InvalidCommandLine(f"expected a principal such as User:alice, but got {principal}")
            for host in options.texts(f"{word}-host") or [WILDCARD]:
                yield principal.strip(), permission, host.strip()


def _read_operations(options: Options, kind: Resource) -> list[Operation]:
    if roles := [operations for role, operations in _ROLES.items() if role in options]:
        if kind is Resource.CLUSTER and "idempotent" in options:
            return [Operation.IDEMPOTENT_WRITE]
        return [operation for operations in roles for operation in operations.get(kind, ())]
    try:
        return [_OPERATIONS[word.strip().upper().replace("_", "")] for word in options.texts("operation") or ["All"]]
    except KeyError as error:
        raise InvalidCommandLine(f"{error} is not an operation, such as Read, Write or DescribeConfigs") from None
