"""An ACL and a filter match what the manual says, as `naive_acls` spells it out."""

from itertools import permutations, product
from random import Random

from ottla.acls import Acl, Operation, Pattern, Permission, Resource, deciding_acl, parse_super_users
from tests.support import naive_acls as naive

READER = Acl("User:ann", Operation.READ, Resource.TOPIC, "a")


def test_a_pattern_covers_its_names():
    for pattern, own, name in product((Pattern.LITERAL, Pattern.PREFIXED), naive.ACL_NAMES, naive.NAMES):
        acl = READER._replace(pattern=pattern, name=own)
        assert acl.covers(name) == naive.covers(acl, name), (acl, name)


def test_only_an_allowed_operation_implies_another():
    permissions = Permission.ALLOW, Permission.DENY
    for permission, own, asked in product(permissions, (Operation.ALL, *naive.OPERATIONS), naive.OPERATIONS):
        acl, question = READER._replace(permission=permission, operation=own), ("User:ann", "::1", asked)
        assert acl.applies_to(*question) == naive.applies(acl, *question), (acl, asked)


def test_an_acl_applies_to_its_principals_and_hosts():
    for principal, host in product((*naive.PRINCIPALS, "User:*", "Group:*"), naive.COVERED_HOSTS):
        acl = READER._replace(principal=principal, host=host)
        for question in product(naive.PRINCIPALS, naive.HOSTS, [Operation.READ]):
            assert acl.applies_to(*question) == naive.applies(acl, *question), (acl, question)


def test_a_denial_decides_wherever_it_stands():
    denial = READER._replace(permission=Permission.DENY, principal="User:*")
    for acls in permutations([READER, denial, denial._replace(operation=Operation.WRITE)]):
        assert deciding_acl(acls, "User:ann", "::1", Operation.READ) == denial
        assert deciding_acl(acls, "User:ann", "::1", Operation.DESCRIBE) == READER
        assert deciding_acl(acls, "User:ann", "::1", Operation.ALTER) is None


def test_a_filter_selects_by_each_of_its_fields():
    random = Random(0)
    for _ in range(3000):
        acl = naive.random_acl(random)
        selection = naive.random_filter(random, [acl])
        assert selection.matches(acl) == naive.selects(selection, acl), (selection, acl)


def test_super_users_are_separated_by_semicolons():
    assert parse_super_users(" User:CN=a,O=b ;;User:c") == {"User:CN=a,O=b", "User:c"}
    assert parse_super_users("") == set()
