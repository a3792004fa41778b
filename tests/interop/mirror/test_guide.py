"""The migration guide, with different credentials on each side and only the permissions that it grants."""

import subprocess
from contextlib import closing
from dataclasses import replace

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import ClientProperties
from ottla.client.admin.users import QuotaEntity
from ottla.client.sync import Admin, Producer
from ottla.model import TopicPartition
from tests.interop.brokers import OTTLA, KafkaBroker
from tests.interop.mirror.applications import TransactionalLoad, create_topic, new_producer, numbered, send
from tests.support.acls import AS_SUPER_USER
from tests.support.pages import ROOT, Reader, left_to
from tests.support.ports import find_free_port
from tests.support.process import launched, serving

pytestmark = pytest.mark.timeout(600)

TEST = "tests/interop/mirror/test_guide.py::test_the_guide_works"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
ACL = Acl("User:shop", Operation.WRITE, Resource.TOPIC, "orders")
QUOTAS = {QuotaEntity(user="shop"): {"producer_byte_rate": 1e6}}
PAYMENTS = TopicPartition("payments", 0)


class SecuredKafka(KafkaBroker):
    """Has a SCRAM listener besides the plain one, on which everybody is a super user."""

    def __init__(self, folder):
        super().__init__(folder, *map("=".join, AS_SUPER_USER.items()), "sasl.enabled.mechanisms=SCRAM-SHA-512")
        self.secure_address = f"127.0.0.1:{find_free_port()}"
        listeners = f"PLAINTEXT://{self.address},CONTROLLER://127.0.0.1:{self._port + 1},SASL://{self.secure_address}"
        self._settings += (
            f"listeners={listeners}",
            f"advertised.listeners={listeners}",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT",
            f"listener.name.sasl.scram-sha-512.sasl.jaas.config={SCRAM};",
        )


def login(password):
    return f'sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={SCRAM} username="mirror" password="{password}";\n'


@pytest.fixture
def kafka(tmp_path, start):
    """A Kafka that is in use."""
    broker = start(SecuredKafka(tmp_path / "kafka"))
    create_topic(broker.address, "orders", [1], [1], [1], min_insync_replicas=1)
    create_topic(broker.address, "payments", [1])
    TransactionalLoad(broker.address, "orders", 3).write(10)
    send(new_producer(broker.address), "payments", numbered("payment", 50))
    with Admin(broker.address) as admin:
        admin.users.set_password("mirror", "on-kafka")
        admin.users.set_password("shop", "secret")
        admin.create_acls([ACL])
        admin.users.alter_quotas(QUOTAS)
        admin.groups.commit("billing", {PAYMENTS: 20})
    (tmp_path / "kafka-admin.properties").write_text(f"bootstrap.servers={broker.address}\n")
    (tmp_path / "kafka-mirror.properties").write_text(
        f"bootstrap.servers={broker.secure_address}\nsecurity.protocol=SASL_PLAINTEXT\n{login('on-kafka')}"
    )
    return broker


@pytest.fixture
def administrator(tmp_path):
    """The super user's client properties for a new Ottla with TLS, SCRAM and ACLs."""
    secure = tmp_path / "secure"
    subprocess.run([OTTLA, "security", "init", secure, "--port", str(find_free_port(2))], check=True)
    text = (secure / "client.properties").read_text()
    (tmp_path / "ottla-admin.properties").write_text(text)
    others = [line for line in text.splitlines(keepends=True) if not line.startswith("sasl.")]
    (tmp_path / "ottla-mirror.properties").write_text("".join(others) + login("on-ottla"))
    properties = ClientProperties.from_file(secure / "client.properties")
    with serving([OTTLA, "serve", secure / "server.properties"], cwd=tmp_path):
        yield properties


def test_the_guide_works(kafka, administrator, tmp_path, monkeypatch, cleanup):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    grant, profiles, preview, run, status, promote, revoke = (
        replace(block, mark=None) for block in left_to(ROOT / "docs/mirror/from-kafka.md", TEST)
    )
    reader = cleanup.enter_context(closing(Reader(tmp_path, address=administrator.bootstrap)))
    admin = cleanup.enter_context(Admin(administrator.bootstrap, cluster=administrator.cluster_settings()))
    admin.users.set_password("mirror", "on-ottla")
    admin.users.set_password("shop", "secret")
    for block in (grant, profiles, preview):
        reader.do(block)
    assert admin.list_topics() == []

    with launched(["bash", "-c", run.text], env=reader.environment()) as copier:
        copier.wait_for_output("caught up")
        reader.do(status)
        with Admin(kafka.address) as source:
            source.groups.commit("billing", {PAYMENTS: 30})
        reader.do(promote)
        assert copier.process.wait(60) == 0
        assert "warning" not in copier.printed
    reader.do(revoke)

    assert admin.describe_acls() == [ACL]
    assert admin.users.quotas() == QUOTAS
    assert admin.groups.committed("billing")[PAYMENTS].offset == 30
    with Producer(administrator.bootstrap, cluster=administrator.cluster_settings()) as producer:
        assert producer.send_and_wait("payments", b"new").offset == 50
