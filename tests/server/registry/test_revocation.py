"""A caller who never pauses loses access in the time that the manual gives: 5 s for credentials, at once for an ACL."""

import pytest

from ottla.acls import Acl, Operation, Permission, Resource
from tests.common.security.support import asynchronous
from tests.support.acls import delete_user, replace_acls
from tests.support.registry import avro
from tests.support.secured import ANN, secured

PROMISED_SECONDS = 5
STEP_SECONDS = 0.5


async def statuses(services, caller, seconds, path="/subjects"):
    """Return the status of a request after each step of the clock."""
    found = []
    for _ in range(int(seconds / STEP_SECONDS)):
        services.running.advance(STEP_SECONDS)
        found.append((await caller.get(path)).status_code)
    return found


@pytest.mark.parametrize("busy_seconds", [0, 7, 10])
@pytest.mark.parametrize("change", ["deletion", "password"])
@asynchronous
async def test_a_busy_login_ends_within_5_seconds_of_its_credentials(change, busy_seconds):
    async with secured() as services:
        registry = services.registry()
        ann, root = services.caller(registry, "ann"), services.caller(registry, "root")
        assert (await ann.get("/subjects")).status_code == 200
        assert set(await statuses(services, ann, busy_seconds)) <= {200}
        if change == "deletion":
            delete_user(services.broker, "ann")
        else:
            await services.admin.users.set_password("ann", "changed")
        assert (await statuses(services, ann, PROMISED_SECONDS))[-1] == 401
        assert set(await statuses(services, ann, PROMISED_SECONDS)) == {401}
        assert (await root.get("/subjects")).status_code == 200


@asynchronous
async def test_a_busy_token_ends_within_5_seconds_of_its_expiry():
    """This route sends nothing to the broker as the caller, so only the registry's own check can refuse it."""
    async with secured() as services:
        ann = services.client(services.registry(), f"Bearer {services.token(12)}")
        assert set(await statuses(services, ann, 11, "/schemas/types")) == {200}
        assert (await statuses(services, ann, 1 + PROMISED_SECONDS, "/schemas/types"))[-1] == 401
        assert set(await statuses(services, ann, PROMISED_SECONDS)) == {401}


@asynchronous
async def test_a_login_is_not_checked_for_each_request():
    async with secured() as services:
        ann = services.caller(services.registry(), "ann")
        assert set(await statuses(services, ann, STEP_SECONDS + PROMISED_SECONDS)) == {200}  # the last one checks
        delete_user(services.broker, "ann")
        assert await statuses(services, ann, STEP_SECONDS) == [200]


@asynchronous
async def test_a_changed_acl_applies_to_the_next_request():
    async with secured() as services:
        registry, grant = services.registry(), Acl(ANN, Operation.READ, Resource.TOPIC, "t")
        await services.caller(registry, "root").post("/subjects/t-value/versions", json=avro("A"))
        ann, denial = (
            services.caller(registry, "ann"),
            grant._replace(operation=Operation.ALL, permission=Permission.DENY),
        )
        for acls, status in (([grant], 200), ([], 403), ([grant], 200), ([grant, denial], 403)):
            replace_acls(services.broker, acls)
            assert [(await ann.get("/schemas/ids/1")).status_code for _ in range(3)] == [status] * 3
