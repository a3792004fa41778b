"""A visitor who never pauses loses access with the next page, or within 5 s on a page that refreshes itself."""

import pytest

from ottla.acls import Acl, Operation, Permission, Resource
from ottla.client import Producer
from tests.common.security.support import asynchronous
from tests.support.acls import delete_user, replace_acls
from tests.support.secured import ANN, OAUTH, secured

PROMISED_SECONDS = 5
REFRESH = {"X-Refresh": "1"}
TO_LOGIN = 303


async def statuses(services, visitor, seconds, headers=None):
    """Return the status of a page after each second."""
    found = []
    for _ in range(seconds):
        services.running.advance(1)
        found.append((await visitor.get("/topics", headers=headers)).status_code)
    return found


async def revoke(services, change):
    if change == "deletion":
        delete_user(services.broker, "ann")
    else:
        await services.admin.users.set_password("ann", "changed")


@pytest.mark.parametrize("change", ["deletion", "password"])
@pytest.mark.parametrize("method", ["GET", "POST"])
@asynchronous
async def test_a_login_ends_with_the_next_page_or_form(change, method):
    """A form is checked even if it claims to be a refresh."""
    async with secured() as services:
        console = await services.console()
        ann, root = await services.visitor(console, "ann"), await services.visitor(console, "root")
        replace_acls(services.broker, [Acl(ANN, Operation.ALL, Resource.TOPIC, "*")])
        assert await statuses(services, ann, 2) == [200, 200]
        await revoke(services, change)
        form = {"data": {"csrf": ann.csrf, "name": "new"}, "headers": REFRESH} if method == "POST" else {}
        assert "/login" in (await ann.request(method, "/topics-create", **form)).headers["Location"]
        assert (await ann.get("/topics", headers=REFRESH)).status_code == TO_LOGIN
        assert services.broker.image.topic("new") is None
        assert (await root.get("/topics")).status_code == 200


@pytest.mark.parametrize("busy_seconds", [0, 7, 10])
@asynchronous
async def test_a_refreshing_page_ends_within_5_seconds_of_its_user(busy_seconds):
    async with secured() as services:
        ann = await services.visitor(await services.console(), "ann")
        assert set(await statuses(services, ann, busy_seconds, REFRESH)) <= {200}
        delete_user(services.broker, "ann")
        assert (await statuses(services, ann, PROMISED_SECONDS, REFRESH))[-1] == TO_LOGIN
        assert set(await statuses(services, ann, PROMISED_SECONDS, REFRESH)) == {TO_LOGIN}


@pytest.mark.parametrize(("headers", "seconds"), [(None, 0), (REFRESH, PROMISED_SECONDS)], ids=["page", "refresh"])
@asynchronous
async def test_a_busy_login_ends_with_its_token(headers, seconds):
    async with secured() as services:
        ann = await services.visitor(await services.console(), "", services.token(8), OAUTH)
        assert set(await statuses(services, ann, 7, headers)) == {200}
        assert (await statuses(services, ann, 1 + seconds, headers))[-1] == TO_LOGIN


@asynchronous
async def test_a_cookie_is_worthless_after_logging_out():
    async with secured() as services:
        console = await services.console()
        ann, copy = await services.visitor(console, "ann"), services.client(console)
        copy.cookies = dict(ann.cookies)
        assert (await copy.get("/topics")).status_code == 200
        await ann.post("/logout", data={"csrf": ann.csrf})
        assert (await copy.get("/topics")).status_code == TO_LOGIN


@asynchronous
async def test_a_changed_acl_applies_to_the_next_poll_of_a_live_tail():
    async with secured() as services:
        await services.admin.create_topic("t")
        async with Producer(services.running.address, cluster=services.admin.cluster.settings) as producer:
            await producer.send_and_wait("t", b"guarded")
        ann, grant = (
            await services.visitor(await services.console(), "ann"),
            Acl(ANN, Operation.READ, Resource.TOPIC, "t"),
        )
        for acls in ([grant], [], [grant], [grant, grant._replace(permission=Permission.DENY)]):
            replace_acls(services.broker, acls)
            for _ in range(2):
                page = await ann.get("/topics/t/tail?topic_id=0", headers=REFRESH)
                assert ("guarded" in page.text) == (acls == [grant])
