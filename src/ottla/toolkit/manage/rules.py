"""The rules for changes that a person requests, shared by the command line and the console.

`Admin` sends whatever Kafka's protocol allows. These refuse what would do harm, or nothing, without saying so.
"""

import asyncio
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final
lazy from decimal import Decimal

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.client.admin.controller import only
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.topic_settings import MIRROR, REQUIRED_GROUPS
from ottla.common.config.unexpanded import is_unexpanded
from ottla.common.config.validators import PLAUSIBLE_LIMIT_BYTES
from ottla.common.inputs.doubts import Doubts, Refusal, doubt, doubt_unless_forced, one_value_each
from ottla.errors import InvalidTopicException, InvalidTxnState, KafkaError, PolicyViolation
from ottla.model import SHARE_GROUP_STATE_TOPIC
from ottla.toolkit.manage.internal_topics import harm_if_internal
from ottla.toolkit.manage.warning_text import join_sentences
lazy from ottla.acls import Acl, Permission
lazy from ottla.client.security.sasl import SaslPlain, SaslScram
lazy from ottla.common.config.required_groups import describe_misspelling, looks_misspelled, parse_groups, stored_form
lazy from ottla.common.security.acl_checks import (
    host_problem,
    name_problem,
    operation_problem,
    principal_problem,
    problems_among,
    user_problem,
)
lazy from ottla.toolkit.manage.topic_settings import required_groups, source_in, topic_settings

MAX_PASSWORD_BYTES: Final = 4096
ONGOING: Final = "Ongoing"
TRIM_SETTINGS: Final = ("cleanup.policy", MIRROR)
_LOOKUP_SECONDS: Final = 5.0
_MAX_DIGITS: Final = 9
_USUAL_HOURS_AND_DAYS: Final = (3, 7, 14, 24, 30, 48, 72, 90, 168, 365)
_TIME_WITH_UNIT: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?([a-z]+)")
_UNITS_MS: Final = {
    spelling: milliseconds
    for spellings, milliseconds in (
        ("ms", 1),
        ("s sec second seconds", 1_000),
        ("m min minute minutes", 60_000),
        ("h hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for spelling in spellings.split()
}


@contextmanager
def as_one_doubt() -> Iterator[None]:
    """Report all doubts of a block together at its end, because a user who confirms one of them confirms them all."""
    problems: list[str] = []
    with Doubts(problems.append).applied():
        yield
    if problems:
        doubt(join_sentences(problems))


def parse_principal(text: str) -> str:
    """Return the principal for `TYPE:NAME` or a user name, which may have colons, as in `system:serviceaccount:a:b`.

    A capitalized word before the first colon counts as a type, so the user `Team:ann` must be written `User:Team:ann`.
    """
    return text if re.match(r"\s*((?i:user)\s*|[A-Z][A-Za-z]*):", text) else f"User:{text}"


async def check_acls(admin: Admin, acls: Sequence[Acl]) -> None:
    """Doubt a useless grant. An invalid host, or a denial that would leave access open, needs --force.

    This knows the cluster's users, unlike the warnings of `Acls.create`, so call that within `only_warning`.
    Several operations may be combined with several resources, as long as each resource has one that applies.
    """
    covered = {acl.resource for acl in acls if operation_problem(acl) is None}
    for acl in acls:
        if problem := host_problem(acl.host):
            doubt_unless_forced(problem)
        if acl.permission is Permission.DENY:
            problem = name_problem(acl) or (None if acl.resource in covered else operation_problem(acl))
            if problem := problem or await _unmatched_principal(admin, acl.principal):
                doubt_unless_forced(f"the denial would never match: {problem}")
    problems = problems_among(acls)
    with as_one_doubt():
        for acl in acls:
            for problem in problems(acl):
                if problem != principal_problem(acl.principal) or await _unmatched_principal(admin, acl.principal):
                    doubt(f"an ACL may never match: {problem}")


async def _unmatched_principal(admin: Admin, principal: str) -> str | None:
    """Return why no client would have this principal, or None if one may.

    An unusual name is accepted if that SCRAM user exists. A type such as `Group` is accepted if the cluster has a
    plugin that could define it.
    """
    problem = principal_problem(principal)
    kind, _, name = principal.partition(":")
    with suppress(KafkaError):
        if problem and kind == "User" and await is_user(admin, name):
            return None
        if kind.strip().lower() != "user" and await _has_custom_principals(admin):
            return None
    return problem


async def is_user(admin: Admin, name: str) -> bool:
    """Return whether a SCRAM user exists. Raises `KafkaError`."""
    return isinstance((await admin.users.scram_credentials([name])).get(name), list)


async def _has_custom_principals(admin: Admin) -> bool:
    broker = ConfigResource.broker((await admin.describe_cluster()).brokers[0].node_id)
    entries = only(await admin.describe_configs([broker], ["authorizer.class.name", "principal.builder.class"]))
    return any(one.value and not one.value.startswith(("org.apache.kafka.", "kafka.")) for one in entries.values())


async def check_user_name(admin: Admin, name: str) -> None:
    """Require --force for a mistyped name: it would create a second user and leave the old password valid."""
    problem = user_problem(name)
    if problem and not await is_user(admin, name):
        doubt_unless_forced(problem)


def check_not_own_user(admin: Admin, names: Collection[str], mechanism: str | None = None) -> None:
    """Doubt deleting the password with which this client has logged in. Without a `mechanism`, all passwords go."""
    login = admin.cluster.settings.connection.authenticate
    if not isinstance(login, SaslScram | SaslPlain) or login.username not in names:
        return
    if mechanism is None or (isinstance(login, SaslScram) and login.mechanism == mechanism):
        doubt(f"you lock yourself out, because you are logged in as {login.username}; ask another administrator")


def check_password(password: str) -> None:
    """Raise `Refusal` for a password that clients could not be configured with."""
    if not 0 < len(password.encode()) <= MAX_PASSWORD_BYTES or not set(password).isdisjoint("\0\r\n"):
        raise Refusal(f"the password must be one line of UTF-8 text with 1 to {MAX_PASSWORD_BYTES} bytes")
    if is_unexpanded(password):
        raise Refusal("the password is a variable that was not expanded; give the password itself")


def check_not_internal(topic: str, action: str) -> None:
    """Require --force for an internal topic. Growing one moves keys away from the partition with their state."""
    if harm := harm_if_internal(topic, action):
        doubt_unless_forced(harm)


def check_written_by_hand(topic: str) -> None:
    """Doubt a typed record for an internal topic. It is not refused, because that is also how one is repaired."""
    if harm := harm_if_internal(topic, "writing to"):
        doubt(harm)


def check_new_topic(topic: str, settings: Mapping[str, str]) -> None:
    """Require --force for an internal topic whose state would expire under these settings and the defaults."""
    check_topic_settings(topic, {"cleanup.policy": None, "retention.ms": None, **settings})


def check_topic_settings(topic: str, changes: Mapping[str, str | None]) -> None:
    """Require --force if the state in an internal topic would expire. None stands for the default."""
    required = {"cleanup.policy": "compact"}
    if topic == SHARE_GROUP_STATE_TOPIC:  # its coordinator deletes old records; compaction would drop updates
        required = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
    for name, value in required.items():
        if name in changes and (changes[name] or "").strip() != value:
            check_not_internal(topic, f"without {name}={value},")


def collect_settings(pairs: Iterable[tuple[str, str]], unset: Collection[str] = ()) -> dict[str, str]:
    """Return the settings that a person has typed. Raises `Refusal` for two values, or a time with a unit.

    `unset` has the names that the same command unsets.
    """
    settings = one_value_each((name, stored_form(name, text)) for name, text in pairs)
    for name, text in settings.items():
        found = _TIME_WITH_UNIT.fullmatch(text.strip().lower())
        if name.endswith(".ms") and found and found[2] in _UNITS_MS:
            milliseconds = round(Decimal(found[1]) * _UNITS_MS[found[2]])
            raise Refusal(f"{name} takes a number of milliseconds; for {text.strip()}, write {milliseconds}")
    if both := settings.keys() & unset:
        raise Refusal(f"{min(both)} is both set and unset; do only one of them")
    return settings


async def check_group_names(admin: Admin, topic: str, settings: Mapping[str, str | None]) -> None:
    """Doubt a required group whose name looks like a list in another spelling, since the real groups are left out.

    Such a name is accepted if the topic already requires it, or if the group exists.
    """
    names = list(filter(looks_misspelled, parse_groups(settings.get(REQUIRED_GROUPS))))
    if not names:
        return
    known: set[str] = set()
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(_LOOKUP_SECONDS):
            known.update(await required_groups(admin, topic))
            known.update(group.group_id for group in await admin.groups.list_groups())
    if unknown := [name for name in names if name not in known]:
        doubt(f"the groups that you mean may lose records, because {describe_misspelling(unknown[0])}")


def check_retention(settings: Mapping[str, str | None]) -> None:
    """Doubt each limit that was probably meant in a larger unit, since the broker soon deletes what exceeds it."""
    problems = []
    for name, text in settings.items():
        if not (text := (text or "").strip()).isdecimal() or len(text) > _MAX_DIGITS:
            continue
        number, what = int(text), name.removeprefix("log.")
        if what == "retention.ms" and _is_in_larger_unit(number):
            problems.append(
                f"the broker deletes records after {number / 1000:g} seconds, because {name}={text} counts milliseconds"
            )
        if what == "retention.bytes" and number < PLAUSIBLE_LIMIT_BYTES:
            problems.append(f"the broker keeps less than 1 MiB of each partition, because {name}={text} counts bytes")
    if problems:
        doubt(join_sentences(problems))


def _is_in_larger_unit(number: int) -> bool:
    """Return whether a time is odd as milliseconds, but round as seconds, hours or days.

    For example, 604800 is a week in seconds. 90000 is accepted as a minute and a half, and so is 1 for a purge.
    """
    is_minutes = number < 60_000 and number % 60 == 0 and number % 500 != 0
    is_days = number % 86_400 == 0 and number % 60_000 != 0
    return is_minutes or is_days or number in _USUAL_HOURS_AND_DAYS


async def trim_refusal(admin: Admin, topic: TopicInfo) -> KafkaError | None:
    """Return the error with which the broker refuses to delete records of this kind of topic, for any user."""
    return trim_refusal_by((await topic_settings(admin, [topic.name], TRIM_SETTINGS)).get(topic.name, {}), topic)


def trim_refusal_by(settings: Mapping[str, ConfigEntry], topic: TopicInfo) -> KafkaError | None:
    """Like `trim_refusal`, for a caller that has read the topic's `TRIM_SETTINGS`."""
    name = topic.name
    if topic.is_internal:
        return InvalidTopicException(f"{name} is an internal topic, whose records only the broker may delete")
    if source := source_in(settings):
        return PolicyViolation(f"{name} is a read-only mirror of {source}; see `ottla mirror promote`")
    policy = settings["cleanup.policy"].value if "cleanup.policy" in settings else None
    if policy and "delete" not in policy:
        return PolicyViolation(f"{name} has cleanup.policy={policy}; records can be deleted only if it includes delete")
    return None


async def abort_transaction(admin: Admin, name: str, started_ms: int | None = None, *, force: bool = False) -> None:
    """Fence a producer that has an open transaction, or the one started at `started_ms`. Raises `KafkaError`."""
    found = await admin.transactions.describe(name)  # fencing a misspelled id would register it
    if found.state != ONGOING and not force:
        raise InvalidTxnState(f"{name} has no open transaction (state {found.state}); nothing was aborted")
    if started_ms not in (None, found.start_time_ms):
        raise InvalidTxnState(f"that transaction of {name} has already ended; nothing was aborted")
    await admin.transactions.fence(name)
