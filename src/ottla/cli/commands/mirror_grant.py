"""`ottla mirror grant`: give the mirror's users their permissions on both sides."""

from contextlib import aclosing

import click

from ottla.acls import Acl
from ottla.cli.commands.mirror_options import SourceOptions, source_options
from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import failed_rows, print_json, print_line, run, say
from ottla.client.admin.configs import ConfigResource
from ottla.errors import KafkaError, SecurityDisabled
from ottla.toolkit.errors import Refused
from ottla.toolkit.mirror.permissions import SOURCE, TARGET, needed_acls
from ottla.toolkit.mirror.side import Side
lazy from ottla.cli.commands.acls import ALLOW_EVERYONE, acl_fields, acl_sentence
lazy from ottla.toolkit.manage.rules import parse_principal


@click.command(
    epilog=examples("ottla mirror grant mirror --source-profile production", "ottla mirror grant mirror --only target")
)
@click.argument("user")
@source_options
@click.option("--only", type=click.Choice([SOURCE, TARGET]), help="Leave the other side as it is.")
@click.option("--force", is_flag=True, help="Add the ACLs even if they may lock out the users who have none.")
@json_option
@bootstrap_option
def grant(*, user: str, source: SourceOptions, only: str | None, force: bool, as_json: bool, bootstrap: str) -> None:
    """Add the ACLs that USER needs to run, check and promote a mirror.

    Connect to each side as an administrator. On the source, USER may then read everything. On the target, USER may also
    change settings and ACLs. The command can be repeated, and `ottla acls delete USER` removes all of a user's ACLs.
    """
    principal = parse_principal(user)
    if principal.partition(":")[2] in ("", "*"):
        raise click.BadParameter(f"expected the name of one user, got {user!r}", param_hint="USER")
    if source.address is None and only != TARGET:
        raise click.UsageError("name the source with --source, its profile or its properties, or use --only target")

    async def work() -> int:
        rows = []
        for role in [only] if only else [SOURCE, TARGET]:
            async with aclosing(source.side() if role == SOURCE else Side(bootstrap, cluster_settings())) as side:
                if not force:
                    await _check_for_lockout(side, role, principal)
                results = await _grant(side, role, principal)
            for acl, error in results.items():
                rows.append((role, acl, error))
                if error is None and not as_json:
                    print_line(f"added on the {role}: {acl_sentence(acl)}")
        if as_json:
            print_json([{"side": role, **acl_fields(acl), "error": error and error.name} for role, acl, error in rows])
        return failed_rows((f"on the {role}, {acl_sentence(acl)}", error) for role, acl, error in rows)

    run(work())


async def _grant(side: Side, role: str, principal: str) -> dict[Acl, KafkaError | None]:
    results = await side.admin.acls.create(needed_acls(role, principal), return_errors=True)
    if any(isinstance(error, SecurityDisabled) for error in results.values()):
        say(f"the {role} has no authorizer, so there is nothing to grant")
        return {}
    return results


async def _check_for_lockout(side: Side, role: str, principal: str) -> None:
    """Refuse a side that may allow everyone. Kafka reveals whether that setting is present, but not its value."""
    broker = ConfigResource.broker((await side.admin.describe_cluster()).brokers[0].node_id)
    settings = (await side.admin.describe_configs([broker], [ALLOW_EVERYONE]))[broker]
    entry = None if isinstance(settings, KafkaError) else settings.get(ALLOW_EVERYONE)
    if entry is None or entry.is_default or (entry.value or "").lower() == "false":
        return
    raise Refused(
        f"the {role} sets {ALLOW_EVERYONE}. If that is true, ACLs for all topics and groups would lock out the users "
        f"who have none: add {principal} to super.users, and grant the other side with --only. Otherwise use --force"
    )
