"""The client works while the application's own calls fill the loop's default executor."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import jwt

from ottla.client import Admin, ClientProperties, ClusterSettings, ConnectionSettings
from ottla.client.registry import RegistryClient, RegistrySettings, Schema
from ottla.client.security import SaslOAuthBearer
from ottla.testing.cluster import running_broker
from tests.client.registry.scripted import scripted_registry
from tests.common.security.support import SASL, UNSIGNED_JAAS, login

SETTINGS = SASL | {
    "sasl.enabled.mechanisms": "SCRAM-SHA-256,OAUTHBEARER",
    "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
}


class ForbiddenExecutor(ThreadPoolExecutor):
    def submit(self, function, /, *arguments, **options):
        raise AssertionError(f"{function} waits for the default executor")


def run_without_executor(work):
    with asyncio.Runner() as runner:
        runner.get_loop().set_default_executor(ForbiddenExecutor())
        return runner.run(work)


async def use_cluster(address, cluster):
    async with Admin(address.replace("127.0.0.1", "localhost"), cluster=cluster) as admin:
        await admin.users.set_password("new", "secret")
        return await admin.list_topics()


def test_name_lookups_and_logins_need_no_default_executor():
    token = jwt.encode({"sub": "alice", "exp": time.time() + 3600}, None, "none")
    bearer = ClusterSettings(connection=ConnectionSettings(authenticate=SaslOAuthBearer(lambda: token)))

    async def work():
        async with running_broker(SETTINGS) as broker:
            for cluster in (ClientProperties(login("SCRAM-SHA-256")).cluster_settings(), bearer):
                assert await asyncio.to_thread(run_without_executor, use_cluster(broker.address, cluster)) == []

    asyncio.run(work())


def test_the_registry_client_needs_no_default_executor():
    async def work(url):
        async with RegistryClient(url, settings=RegistrySettings(token=lambda: "t0ken")) as registry:
            await registry.parse(Schema('"string"'))
            return await registry.subjects()

    with scripted_registry({"/subjects": (200, ["a"])}) as server:
        assert run_without_executor(work(server.url.replace("127.0.0.1", "localhost"))) == ["a"]
