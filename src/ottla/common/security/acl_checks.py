"""Recognize ACLs that Kafka's protocol accepts but that cannot match what their author meant."""

import re
from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_network

from ottla.acls import ANONYMOUS, EVERYONE, OPERATIONS, WILDCARD, Acl, Operation, Pattern, Resource
from ottla.common.security.tls.names import KEYWORDS


def acl_problems(acl: Acl) -> Iterator[str]:
    """Yield each reason why an ACL would not match."""
    return filter(
        None, (principal_problem(acl.principal), name_problem(acl), host_problem(acl.host), operation_problem(acl))
    )


def problems_among(acls: Iterable[Acl]) -> Callable[[Acl], Iterator[str]]:
    """Return a form of `acl_problems` for ACLs that are created or shown together.

    "Read and write on a topic and a group" also pairs write with the group, which no request needs. Such a pair is no
    mistake if its operation and its resource are each of use in another pair.
    """
    useful = [acl for acl in acls if operation_problem(acl) is None]
    operations = {(acl.principal, acl.permission, acl.operation) for acl in useful}
    resources = {(acl.principal, acl.permission, acl.resource, acl.name) for acl in useful}

    def problems(acl: Acl) -> Iterator[str]:
        scope = acl.principal, acl.permission
        is_surplus = (*scope, acl.operation) in operations and (*scope, acl.resource, acl.name) in resources
        return acl_problems(acl._replace(operation=Operation.ALL) if is_surplus else acl)

    return problems


def principal_problem(principal: str) -> str | None:
    """Return why no client would have this principal."""
    kind, _, name = principal.partition(":")
    if kind != "User":
        meant = name.strip() if kind.strip().lower() == "user" else principal
        return f"no client has the principal {principal!r}; write {'User:' + meant!r}"
    if principal != ANONYMOUS and principal.upper() == ANONYMOUS.upper():
        return f"clients without a login are {ANONYMOUS}, not {principal}"
    return None if principal == EVERYONE else user_problem(name)


def user_problem(name: str) -> str | None:
    """Return what is probably a mistake in a user name, which may be the subject of a certificate."""
    if name.lower().startswith("user:"):
        return f"the user name {name!r} must not include the prefix User:"
    if re.match(r"/?[\w.]+ ?=.", name):
        return _stray_characters(name) or _subject_problem(name)
    if WILDCARD in name:
        return f"the * in {name!r} is not a wildcard; only the principal {EVERYONE} matches several users"
    return _stray_characters(name) or _several_names(name)


def name_problem(acl: Acl) -> str | None:
    """Return why the name would match no resource."""
    name = acl.name
    if name == WILDCARD and acl.pattern != Pattern.PREFIXED:
        return None
    if acl.resource == Resource.USER and name != EVERYONE:
        return None if name == "User:" and acl.pattern == Pattern.PREFIXED else principal_problem(name)
    if WILDCARD in name:
        return f"the * in {name!r} is not a wildcard; use a prefixed pattern without it, or * alone"
    if problem := _stray_characters(name) or _several_names(name):
        return problem
    if acl.resource == Resource.TOPIC and not re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", name):
        return f"no topic can have the name {name!r}"
    return None


def host_problem(host: str) -> str | None:
    """Return why no client would have this address. Brokers do not resolve names."""
    if host == WILDCARD:
        return None
    try:
        network = ip_network(host, strict=False)
    except ValueError:
        return f"{host!r} is not an IP address or a CIDR range"
    if mapped := getattr(network.network_address, "ipv4_mapped", None):
        return f"no client has the address {host!r}; write {mapped}"
    return f"no client has the address {host!r}; * matches all" if network.is_unspecified else None


def operation_problem(acl: Acl) -> str | None:
    """Return a message if no request needs the operation on this type of resource."""
    if acl.resource not in OPERATIONS or acl.operation in (Operation.ALL, *OPERATIONS[acl.resource]):
        return None
    return f"no request needs {Operation(acl.operation).name} on a {Resource(acl.resource).name} resource"


def _subject_problem(subject: str) -> str | None:
    """Recognize the forms that keytool and OpenSSL print, which differ from the principal."""
    unescaped = re.sub(r"\\.", "_", subject)
    if re.search(r"^/| [,=]|[,=] ", unescaped):
        return f"the subject {subject!r} must have the form CN=a,O=b, with no spaces around ',' and '='"
    attributes = re.findall(r"(?:^|[,+])([A-Za-z]+)=", unescaped)
    for name in attributes:
        if name.upper() == "S" and "CN" in attributes:
            return f"in a principal, the attribute that Windows prints as {name} is ST"
        if name.upper() in ("E", "EMAILADDRESS", "SERIALNUMBER") or (
            "CN" in attributes and name.upper() not in KEYWORDS.values()
        ):
            return f"in a principal, {name} appears as OID=#HEX; shorten the subject with ssl.principal.mapping.rules"
    if re.search(r"\*(?!\.\w)", subject):  # CN=*.example.com is a real subject
        return f"the * in {subject!r} is not a wildcard"
    return None


def _stray_characters(name: str) -> str | None:
    if not name:
        return "the name is empty"
    if name != name.strip(" \"'\u2018\u2019\u201c\u201d") or not name.isprintable():
        return f"{name!r} has stray spaces, quotes or invisible characters"
    return None


def _several_names(name: str) -> str | None:
    return f"{name!r} is one name, not a list; give each name separately" if re.search("[,;]", name) else None
