"""A visitor's client has only the visitor's credentials, and they can be checked again."""

import pytest

from ottla.errors import ClusterAuthorizationFailed, SaslAuthenticationFailed
from ottla.server.web.logins import log_in, log_in_again
from tests.common.security.support import asynchronous
from tests.support.secured import OAUTH, PASSWORD, SCRAM, secured


@asynchronous
async def test_a_visitor_does_not_inherit_the_services_credentials():
    async with secured() as services:
        as_root = [services.listener._replace(cluster=services.admin.cluster.settings)]
        with pytest.raises(SaslAuthenticationFailed):
            await log_in(as_root, SCRAM, "ann", "wrong")
        _, admin = await log_in(as_root, SCRAM, "ann", PASSWORD)
        services.stack.push_async_callback(admin.close)
        with pytest.raises(ClusterAuthorizationFailed):
            await admin.acls.describe()


@asynchronous
async def test_only_an_offered_mechanism_logs_in():
    """The broker accepts unsigned tokens, which a service must not pass on if it offers only passwords."""
    async with secured() as services:
        with pytest.raises(SaslAuthenticationFailed, match="no listener offers"):
            await log_in([services.listener._replace(mechanisms=[SCRAM])], OAUTH, "", services.token(60))


@asynchronous
async def test_a_second_login_notices_a_changed_password_whose_connections_still_work():
    async with secured() as services:
        bootstrap, admin = await log_in([services.listener], SCRAM, "ann", PASSWORD)
        services.stack.push_async_callback(admin.close)
        await log_in_again(bootstrap, admin)
        await admin.list_topics()
        await services.admin.users.set_password("ann", "changed")
        assert not await admin.list_topics()
        with pytest.raises(SaslAuthenticationFailed):
            await log_in_again(bootstrap, admin)
