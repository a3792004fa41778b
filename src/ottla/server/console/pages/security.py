"""SCRAM users and ACLs."""

from enum import IntEnum

from starlette.responses import Response

from ottla.acls import CLUSTER_NAME, WILDCARD, Acl, AclFilter, Operation, Pattern, Permission, Resource
from ottla.client.admin.controller import only
from ottla.common.inputs.doubts import only_warning
from ottla.common.security.acl_checks import problems_among
from ottla.errors import KafkaError, SecurityDisabled
from ottla.server.console.forms import Form, FormField, run_form
from ottla.server.console.problems import Rejected
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import Visit
from ottla.toolkit.manage.rules import (
    check_acls,
    check_not_own_user,
    check_password,
    check_user_name,
    is_user,
    parse_principal,
)


async def users(visit: Visit) -> Response:
    found = await visit.admin.users.scram_credentials()
    rows = sorted((name, result) for name, result in found.items() if not isinstance(result, KafkaError))
    return visit.render("users.html", table=paginate(visit, search(visit, rows, lambda row: row[0])))


async def set_user(visit: Visit) -> Response:
    """Create a user, or change the password of the user that the address names. A broker has one request for both."""
    existing = visit.request.query_params.get("name", "")

    async def submit() -> Response:
        name, password = existing or visit.text("name"), visit.text("password")
        check_password(password)
        exists = await is_user(visit.admin, name)
        if exists and not existing:
            raise Rejected(f"The user {name} already exists. To replace its password, use “Change password”.", 409)
        if existing and not exists:
            raise Rejected(f"There is no user {name}.", 404)
        await check_user_name(visit.admin, name)
        await visit.admin.users.set_password(name, password)
        return visit.redirect("/users", f"Saved the password of {name}." if existing else f"Created user {name}.")

    password = FormField(
        "password", "Password", "password", hint="For SCRAM-SHA-256 and SCRAM-SHA-512.", is_required=True
    )
    if existing:
        return await run_form(visit, Form("Change password", "/users", [password], existing), submit)
    fields = [FormField("name", "User name", is_required=True), password]
    return await run_form(visit, Form("Create user", "/users", fields), submit)


async def delete_user(visit: Visit) -> Response:
    name = visit.text("name")

    async def submit() -> Response:
        check_not_own_user(visit.admin, [name])
        await visit.admin.users.delete(name)
        return visit.redirect("/users", f"Deleted user {name}.")

    connections = "Ottla closes the user's open connections"
    if visit.health.without_report:
        connections += ", but Apache Kafka does not"
    warning = f"The user can no longer log in or use the console. {connections}. The user's ACLs are kept."
    return await run_form(visit, Form("Delete user", "/users", (), name, warning), submit)


async def acls(visit: Visit) -> Response:
    try:
        found = sorted(await visit.admin.acls.describe())
    except SecurityDisabled:
        return visit.render("acls.html", table=None)
    principals = (f"User:{visit.text('user')}", f"User:{WILDCARD}")
    shown = [acl for acl in found if not visit.text("user") or acl.principal in principals]
    table = paginate(visit, search(visit, shown, _describe), "principal", "name")
    # As in `acls list`, a stored denial that has no effect is always marked.
    problems = problems_among(acl for acl in found if acl.permission is Permission.ALLOW)
    return visit.render("acls.html", table=table, problems=problems)


async def create_acl(visit: Visit) -> Response:
    async def submit() -> Response:
        acl = _parse_acl(visit)._replace(principal=parse_principal(visit.text("principal")))
        await check_acls(visit.admin, [acl])
        with only_warning():
            await visit.admin.acls.create([acl])
        return visit.redirect("/acls", "Created the ACL.")

    fields = [
        FormField("principal", "Principal", hint="For example User:alice, or User:* for everyone.", is_required=True),
        FormField("permission", "Permission", value="ALLOW", choices=_choices(Permission)),
        FormField("operation", "Operation", value="READ", choices=_choices(Operation)),
        FormField("resource", "Resource type", choices=_choices(Resource)),
        FormField(
            "name", "Resource name", hint=f"* matches all. The cluster is named {CLUSTER_NAME}.", is_required=True
        ),
        FormField("pattern", "Pattern", choices=_choices(Pattern)),
        FormField("host", "Host", value=WILDCARD, hint="An IP address, a CIDR range, or * for all.", is_required=True),
    ]
    return await run_form(visit, Form("Create ACL", "/acls", fields), submit)


async def delete_acl(visit: Visit) -> Response:
    acl = _parse_acl(visit)

    async def submit() -> Response:
        deleted = only(await visit.admin.acls.delete([AclFilter(*acl)]))
        return visit.redirect("/acls", "Deleted the ACL." if deleted else "The ACL no longer exists.")

    warning = "The change applies to connected clients immediately."
    return await run_form(visit, Form("Delete ACL", "/acls", (), _describe(acl), warning), submit)


def _describe(acl: Acl) -> str:
    target = f"{acl.pattern.name} {acl.resource.name}".lower()
    return f"{acl.permission.name} {acl.principal} to {acl.operation.name} {target} {acl.name} from {acl.host}"


def _choices(kind: type[IntEnum]) -> list[str]:
    """Omit the values for filters, with which one deletion could match many ACLs."""
    return [member.name for member in kind if member.name not in ("UNKNOWN", "ANY", "MATCH")]


def _parse_acl(visit: Visit) -> Acl:
    def member[E: IntEnum](kind: type[E], name: str) -> E:
        if visit.text(name) not in _choices(kind):
            raise Rejected(f"{name}: expected one of {', '.join(_choices(kind))}")
        return kind[visit.text(name)]

    return Acl(
        visit.text("principal"),
        member(Operation, "operation"),
        member(Resource, "resource"),
        visit.text("name"),
        member(Pattern, "pattern"),
        member(Permission, "permission"),
        visit.text("host"),
    )
