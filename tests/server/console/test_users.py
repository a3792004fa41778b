"""The pages of users."""

from ottla.acls import Acl, Operation, Resource
from tests.common.security.support import asynchronous
from tests.server.console.support import confirm, rows, submit, text_of
from tests.support.acls import replace_acls
from tests.support.secured import secured


@asynchronous
async def test_creating_a_user_replaces_no_password_and_changing_one_creates_no_user():
    async with secured() as services:
        console = await services.console()
        root = await services.visitor(console, "root")
        form = {"csrf": root.csrf, "name": "ann", "password": "changed"}
        assert "already exists" in (await root.post("/users/set", data=form)).text
        await services.visitor(console, "ann")
        assert (await root.post("/users/set?name=gone", data=form)).status_code == 404
        assert (await root.post("/users/set?name=ann", data=form | {"name": "root"})).status_code == 303
        await services.visitor(console, "ann", "changed")
        assert sorted(await services.admin.users.scram_credentials()) == ["ann", "root"]


@asynchronous
async def test_deleting_ones_own_user_is_a_likely_mistake():
    async with secured() as services:
        root = await services.visitor(await services.console(), "root")
        assert "Deleted user ann" in (await submit(root, "/users/delete?name=ann")).text
        stopped = await submit(root, "/users/delete?name=root")
        assert "Likely mistake: you lock yourself out" in text_of(stopped.text)
        page = text_of((await confirm(root, stopped)).text)
        assert "Deleted user root" in page and "Your login has ended" in page


@asynchronous
async def test_a_users_link_leads_to_exactly_its_acls_and_those_of_everyone():
    async with secured() as services:
        grants = [Acl(f"User:{name}", Operation.READ, Resource.TOPIC, "User:ann") for name in ("*", "ann", "anna")]
        replace_acls(services.broker, grants)
        root = await services.visitor(await services.console(), "root")
        assert 'href="./acls?user=ann"' in (await root.get("/users")).text
        assert [row[0] for row in rows(await root.get("/acls?user=ann"))] == ["User:*", "User:ann"]
