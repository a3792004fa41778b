"""The rules of docs/security/acls.md on a plain list, and random ACLs to compare the broker with it.

Nothing here calls the broker's matching code. The names are few and are prefixes of each other, so that ACLs overlap.
"""

from ottla.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource

ACL_NAMES = ("a", "b", "ab", "ac", "abc", "*")
NAMES = (*ACL_NAMES, "z", "A", "ba", "az", "bz", "abz", "acz", "abcz", "*z", "a" * 300)
"""Includes, for each prefix, a name that no longer ACL covers. The last one is too long for the authorizer's cache."""
PRINCIPALS = ("User:ann", "User:anna", "Group:ann")
HOSTS = ("10.0.0.1", "10.0.0.10", "10.0.1.1", "::1")
COVERED_HOSTS = {
    "*": HOSTS,
    "10.0.0.1": ("10.0.0.1",),
    "10.0.0.9/24": ("10.0.0.1", "10.0.0.10"),
    "0:0:0:0:0:0:0:1": ("::1",),
    "localhost": (),
}
RESOURCES = (Resource.TOPIC, Resource.GROUP)
OPERATIONS = tuple(one for one in Operation if one > Operation.ALL)
IMPLYING = {
    Operation.DESCRIBE: (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}


def covers(acl, name):
    if acl.pattern is Pattern.PREFIXED:
        return name[: len(acl.name)] == acl.name
    return acl.name in ("*", name)


def applies(acl, principal, host, operation):
    operations = [Operation.ALL, operation]
    if acl.permission is Permission.ALLOW:
        operations += IMPLYING.get(operation, ())
    return acl.principal in ("User:*", principal) and host in COVERED_HOSTS[acl.host] and acl.operation in operations


def on_resource(acls, resource, name):
    return [acl for acl in acls if acl.resource is resource and covers(acl, name)]


def allows(acls, principal, host, operation, resource, name, *, by_default=False):
    found = on_resource(acls, resource, name)
    if not found:
        return by_default
    return {acl.permission for acl in found if applies(acl, principal, host, operation)} == {Permission.ALLOW}


def selects(selection, acl):
    wanted = {field: value for field, value in selection._asdict().items() if value not in (None, Pattern.ANY)}
    if selection.pattern is Pattern.MATCH:
        del wanted["pattern"]
        if "name" in wanted and not covers(acl, wanted.pop("name")):
            return False
    return all(getattr(acl, field) == value for field, value in wanted.items())


def random_acl(random):
    return Acl(
        random.choice((*PRINCIPALS, "User:*")),
        random.choice((Operation.ALL, random.choice(OPERATIONS))),
        random.choice(RESOURCES),
        random.choice(ACL_NAMES),
        random.choice((Pattern.LITERAL, Pattern.PREFIXED)),
        random.choice((Permission.ALLOW, Permission.ALLOW, Permission.DENY)),
        random.choice(("*", random.choice(list(COVERED_HOSTS)))),
    )


def similar_acl(random, acls):
    """Return one of the ACLs with up to three fields drawn again, so that it is likely to share an index entry."""
    fresh = random_acl(random)
    fields = random.sample(Acl._fields, random.randrange(4))
    return random.choice(acls or [fresh])._replace(**{field: getattr(fresh, field) for field in fields})


def random_filter(random, acls):
    acl = similar_acl(random, acls)
    selection = AclFilter(**{field: value for field, value in acl._asdict().items() if random.random() < 0.7})
    if random.random() < 0.3:
        return selection._replace(pattern=Pattern.MATCH, name=random.choice((None, *NAMES)))
    return selection
