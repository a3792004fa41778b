"""The ACL index answers as a plain list does, through random sequences of records and of requests."""

from itertools import product
from random import Random

import pytest

from ottla.acls import Acl, AclFilter, Operation, Permission, Resource
from ottla.errors import UnsupportedVersion
from ottla.server.broker.metadata.acls import acl_record
from ottla.server.broker.metadata.alter_acls import (
    CIDR_METADATA_VERSION,
    decide_create_acls,
    decide_delete_acls,
    match_acls,
)
from ottla.server.broker.metadata.records import FeatureLevelRecord, RemoveAccessControlEntryRecord, encode_record
from ottla.server.broker.metadata.registration import format_records
from ottla.server.broker.runtime.time_slices import run_to_completion
from tests.server.broker.metadata.harness import LEVEL, MemoryStore, start, state_of
from tests.support import naive_acls as naive


def check_index(rules, acls, random):
    assert sorted(rules.acls()) == sorted(set(acls))
    for resource, name in product(naive.RESOURCES, naive.NAMES):
        principal, on_resource = random.choice(naive.PRINCIPALS), naive.on_resource(acls, resource, name)
        expected = {acl for acl in on_resource if acl.principal in (principal, "User:*")} if on_resource else None
        found = rules.for_principal(resource, name, principal)
        assert (None if found is None else set(found)) == expected, (resource, name, principal)
    for selection in (AclFilter(), *(naive.random_filter(random, acls) for _ in range(5))):
        assert sorted(rules.matching(selection)) == sorted(acl for acl in set(acls) if naive.selects(selection, acl))


@pytest.mark.parametrize("seed", range(5))
def test_the_index_follows_any_records(seed):
    """A log from Kafka can hold one ACL under several ids. Here ids are also reused, and removed twice."""
    random, state, by_id, notices = Random(seed), state_of(), {}, []
    rules = state.access_rules
    rules.on_change = lambda: notices.append(set(rules.acls()))
    for _ in range(200):
        acl_id, before = random.randrange(3 + 3 * seed).to_bytes(16, "big"), set(by_id.values())
        if random.random() < 0.6:
            by_id[acl_id] = naive.similar_acl(random, list(by_id.values()))
            record = acl_record(acl_id, by_id[acl_id])
        else:
            by_id.pop(acl_id, None)
            record = RemoveAccessControlEntryRecord(id=acl_id)
        notices.clear()
        state.replay(encode_record(record, LEVEL))

        acls = list(by_id.values())
        check_index(rules, acls, random)
        assert set(acls) == before or notices[-1:] == [set(acls)], "the authorizer's cache would be stale"
        assert len(rules) == len(by_id)
        assert {one: acl for acl in acls for one in rules.ids_of(acl)} == by_id


@pytest.mark.parametrize("seed", range(3))
def test_the_index_follows_requests_snapshots_and_restarts(seed):
    random, store, acls = Random(seed), MemoryStore(format_records()), []
    controller = start(store)

    def create(added):
        return decide_create_acls(controller.view, added, lambda: random.randbytes(16))

    def delete(filters):
        rules = controller.view.access_rules
        return decide_delete_acls(rules, run_to_completion(match_acls(rules, filters)))

    def change(decide, argument):
        return run_to_completion(controller.change(lambda: decide(argument))).result

    for _ in range(150):
        action = random.choices(["create", "delete", "snapshot", "restart"], [5, 5, 1, 1])[0]
        if action == "create":
            added = [naive.similar_acl(random, acls) for _ in range(random.randint(1, 3))]
            assert change(create, added) == [None] * len(added)
            acls = sorted({*acls, *added})
        elif action == "delete":
            filters = [naive.random_filter(random, acls) for _ in range(random.randint(1, 2))]
            expected = [[acl for acl in acls if naive.selects(one, acl)] for one in filters]
            assert [sorted(found) for found in change(delete, filters)] == expected
            acls = [acl for acl in acls if not any(acl in found for found in expected)]
        elif action == "snapshot":
            controller.snapshot()
        else:
            controller = start(store)
        check_index(controller.view.access_rules, acls, random)
        assert len(controller.view.access_rules) == len(acls)


def test_a_deletion_removes_every_id_of_an_acl():
    acl = naive.random_acl(Random(0))
    rules = state_of(acl_record(bytes(16), acl), acl_record(b"x" * 16, acl)).access_rules
    for record in decide_delete_acls(rules, [[acl], [acl]]).records:
        rules.replay_removal(record)
    assert list(rules) == []


def test_an_address_range_needs_the_metadata_version_that_introduced_ranges():
    state = state_of(FeatureLevelRecord(name="metadata.version", feature_level=CIDR_METADATA_VERSION - 1))
    acl = Acl("User:ann", Operation.READ, Resource.TOPIC, "t")._replace(host="10.0.0.0/8", permission=Permission.DENY)
    records, (error,) = decide_create_acls(state, [acl], lambda: bytes(16))
    assert (list(records), type(error)) == ([], UnsupportedVersion)
