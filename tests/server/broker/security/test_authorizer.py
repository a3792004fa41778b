"""The authorizer decides as a plain list does, while ACLs come and go and the same questions are asked again."""

from itertools import product
from random import Random

import pytest

from ottla.acls import ANONYMOUS, CLUSTER_NAME, Acl, Operation, Pattern, Permission, Resource
from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from ottla.errors import TopicAuthorizationFailed
from ottla.server.broker.metadata.acls import AccessRules, acl_record
from ottla.server.broker.metadata.records import RemoveAccessControlEntryRecord
from ottla.server.broker.security.authorizer import MAX_CACHED, MAX_CACHED_NAME_LENGTH, Authorizer, require_anonymous
from tests.server.broker.metadata.harness import config
from tests.support import naive_acls as naive

CHOICES = (naive.PRINCIPALS, naive.HOSTS, naive.OPERATIONS, naive.RESOURCES, naive.NAMES)


def authorizer_of(*acls, **settings):
    rules = AccessRules()
    for number, acl in enumerate(acls):
        rules.replay(acl_record(number.to_bytes(16, "big"), acl))
    return Authorizer(rules, config(authorizer_class_name=STANDARD_AUTHORIZER, **settings))


def questions_about(acl, random):
    """Return a question that the ACL is likely to decide, and all that differ from it in one part.

    A cache that leaves a part out of its key gives two of them the same answer.
    """
    question = [random.choice(choices) for choices in CHOICES]
    for index, part in enumerate((acl.principal, acl.host, acl.operation, acl.resource, acl.name)):
        if part in CHOICES[index]:
            question[index] = part
    return [(*question[:index], part, *question[index + 1 :]) for index in range(5) for part in CHOICES[index]]


@pytest.mark.parametrize("by_default", [False, True], ids=["closed", "open"])
@pytest.mark.parametrize("seed", range(3))
def test_decisions_are_those_of_a_plain_list(seed, by_default):
    random, rules, by_id = Random(seed), AccessRules(), {}
    settings = config(authorizer_class_name=STANDARD_AUTHORIZER, allow_everyone_if_no_acl_found=str(by_default).lower())
    authorizer = Authorizer(rules, settings)

    def check(questions):
        acls = list(by_id.values())
        for question in questions:
            assert authorizer.allows(*question) == naive.allows(acls, *question, by_default=by_default), question
        for question in dict.fromkeys(question[:4] for question in questions):
            on_any = any(naive.allows(acls, *question, name, by_default=by_default) for name in naive.NAMES)
            assert authorizer.allows_any(*question) == on_any, question

    for _ in range(80):
        acl_id, version = random.randrange(4 + 4 * seed).to_bytes(16, "big"), authorizer.version
        acl = by_id.get(acl_id) or naive.similar_acl(random, list(by_id.values()))
        questions = questions_about(acl, random)
        check(questions)  # fills the cache
        if by_id.pop(acl_id, None):
            rules.replay_removal(RemoveAccessControlEntryRecord(id=acl_id))
        else:
            by_id[acl_id] = acl
            rules.replay(acl_record(acl_id, acl))
        check(questions)
        assert authorizer.version > version, "connections would keep their own cached decisions"


def test_any_topic_is_writable_unless_denials_cover_all_that_is_allowed():
    patterns = list(product(naive.ACL_NAMES, (Pattern.LITERAL, Pattern.PREFIXED)))
    question = "User:ann", "::1", Operation.WRITE, Resource.TOPIC
    for allowed, denied in product(patterns, repeat=2):
        grant = Acl("User:ann", Operation.WRITE, Resource.TOPIC, *allowed)
        acls = [grant, Acl("User:*", Operation.ALL, Resource.TOPIC, *denied, Permission.DENY)]
        expected = any(naive.allows(acls, *question, name) for name in naive.NAMES)
        assert authorizer_of(*acls).allows_any(*question) == expected, acls


def test_only_a_super_user_overrides_a_denial():
    denial = Acl("User:*", Operation.ALL, Resource.TOPIC, "*", permission=Permission.DENY)
    authorizer = authorizer_of(denial, super_users="User:root; User:anna;User:*")
    for principal in ("User:root", "User:anna", "User:ann", "User:rooted", "Group:root", ANONYMOUS):
        question, expected = (principal, "::1", Operation.READ, Resource.TOPIC), principal in ("User:root", "User:anna")
        assert authorizer.allows(*question, "a") == authorizer.allows_any(*question) == expected, principal


def test_the_cache_is_bounded_and_changes_no_decision_when_full():
    authorizer = authorizer_of(Acl("User:ann", Operation.READ, Resource.TOPIC, "1", Pattern.PREFIXED))
    for name in map(str, [*range(MAX_CACHED + 10), *range(20)]):
        assert authorizer.allows("User:ann", "::1", Operation.READ, Resource.TOPIC, name) == name.startswith("1")
    assert len(authorizer._decisions) <= MAX_CACHED


@pytest.mark.parametrize(
    ("acl", "allowed"),
    [
        (Acl(ANONYMOUS, Operation.WRITE, Resource.TOPIC, "t"), {Operation.WRITE, Operation.DESCRIBE}),
        (Acl(ANONYMOUS, Operation.ALL, Resource.CLUSTER, CLUSTER_NAME), {Operation.CREATE}),
        (Acl(ANONYMOUS, Operation.ALL, Resource.TOPIC, "t", host="10.0.0.2"), set()),
        (Acl(ANONYMOUS, Operation.ALL, Resource.TOPIC, "other"), set()),
        (Acl("User:ann", Operation.ALL, Resource.TOPIC, "t"), set()),
    ],
    ids=["topic", "cluster", "other host", "other topic", "other user"],
)
def test_a_client_without_a_login_has_the_anonymous_users_permissions(acl, allowed):
    authorizer = authorizer_of(acl)
    require_anonymous(None, "10.0.0.1", Operation.DELETE, "t")  # without an authorizer, all is allowed
    for operation in allowed:
        require_anonymous(authorizer, "10.0.0.1", operation, "t")
    for operation in set(naive.OPERATIONS) - allowed:
        with pytest.raises(TopicAuthorizationFailed):
            require_anonymous(authorizer, "10.0.0.1", operation, "t")


def test_long_names_that_begin_alike_are_decided_separately():
    name = "a" * MAX_CACHED_NAME_LENGTH
    authorizer = authorizer_of(Acl("User:ann", Operation.READ, Resource.GROUP, name + "a"))
    answers = [
        authorizer.allows("User:ann", "::1", Operation.READ, Resource.GROUP, name + end) for end in ("a", "b", "")
    ]
    assert answers == [True, False, False]
