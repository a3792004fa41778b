"""Real clients against a secured Ottla, and our client against a Kafka with the same settings."""

import gc
import json
import re
import time
from dataclasses import replace

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from ottla.client.config.properties import ClientProperties
from ottla.client.sync import Admin
from ottla.common.config.java_classes import SECURITY_PACKAGE
from ottla.common.config.properties import format_properties
from ottla.common.security.sasl.jaas import LOGIN_MODULES, format_jaas_config
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS
from ottla.errors import KafkaError
from tests.interop.brokers import OTTLA, BrokerProcess
from tests.interop.clients.client import run
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.interop.security import clients
from tests.support.polling import TIMEOUT_SECONDS
from tests.support.ports import find_free_port, is_open
from tests.support.process import READY

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # a refused client may leak its sockets

PASSWORD = "admin-secret"
LISTENERS = {"SASL_SSL": "SASL_SSL", "SSL": "SSL", "REAUTH": "SASL_SSL", "EXPIRED": "SSL", "CONTROLLER": "PLAINTEXT"}
ACCEPTED = ["SCRAM-SHA-512", "certificate", "SCRAM-SHA-256", "PLAIN", "OAUTHBEARER", "reauthentication"]
REFUSED = ["wrong password", "expired certificate", "untrusted certificate", "expired broker", "untrusted broker"]
IN_CI = {*ACCEPTED[:2], *REFUSED[:2]}
OTHERS = [
    clients.java_client,
    clients.confluent,
    clients.aiokafka_client,
    clients.kafka_python,
    clients.kafkajs,
    clients.franz_go,
]
ODD_SUBJECT = r"1.2.840.113549.1.9.1=a@example.org,2.5.4.5=7,UID=u+CN=x\,y=z#,O=\ Zo\C3\AB,DC=org"


class SecuredBroker(BrokerProcess):
    """Either broker, on one server.properties and a directory that Kafka formatted with `--add-scram`."""

    def __init__(self, folder, *, is_kafka):
        super().__init__(folder)
        self.folder, self.is_kafka = folder, is_kafka
        first = find_free_port(len(LISTENERS))
        self.ports = {name: first + index for index, name in enumerate(LISTENERS)}
        self.address = f"127.0.0.1:{first}"
        self._write_credentials()
        self.config = self.write("server.properties", format_properties(self._settings()))
        users = [f"--add-scram=SCRAM-SHA-{bits}=[name=admin,password={PASSWORD}]" for bits in (256, 512)]
        run(
            java(
                OUR_CLASS_PATH,
                "kafka.tools.StorageTool",
                "format",
                "--standalone",
                "-t",
                "q" * 21 + "A",
                "-c",
                self.config,
                *users,
            )
        )

    def write(self, name, text):
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def _write_credentials(self):
        ca, other, key = create_authority(), create_authority("other"), rsa.generate_private_key(65537, 2048)
        self.write("ca.pem", ca.certificate)
        self.write("other-ca.pem", other.certificate)
        self.write("admin.pem", issue_certificate(ca, "admin", LOCAL_HOSTS).pem)
        self.write("expired.pem", issue_certificate(ca, "admin", LOCAL_HOSTS, days=-1).pem)
        self.write("untrusted.pem", issue_certificate(other, "admin").pem)
        self.write("odd.pem", issue_certificate(ca, x509.Name.from_rfc4514_string(ODD_SUBJECT)).pem)
        claims = {"sub": "admin", "iss": "idp", "aud": "kafka", "iat": int(time.time()), "exp": int(time.time()) + 7200}
        signing_key = jwt.PyJWK(jwt.get_algorithm_by_name("RS256").to_jwk(key, as_dict=True))
        self.token = jwt.encode(claims, signing_key, "RS256", headers={"kid": "1"})
        self.write("token", self.token)
        jwk = jwt.get_algorithm_by_name("RS256").to_jwk(key.public_key(), as_dict=True) | {"kid": "1"}
        self.jwks_url = "file://" + self.write("jwks.json", json.dumps({"keys": [jwk]}))

    def _settings(self):
        listeners = ",".join(f"{name}://127.0.0.1:{port}" for name, port in self.ports.items())
        secrets = self.write("secrets", f"admin={PASSWORD}")
        jaas = {name: format_jaas_config(name, {}) for name in LOGIN_MODULES}
        jaas["PLAIN"] = format_jaas_config("PLAIN", {"user_admin": f"${{file:{secrets}:admin}}"})
        oauth = "listener.name.sasl_ssl.oauthbearer"
        return {
            "process.roles": "broker,controller",
            "node.id": "1",
            "log.dirs": str(self.data),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.bootstrap.servers": f"127.0.0.1:{self.ports['CONTROLLER']}",
            "offsets.topic.replication.factor": "1",
            "group.initial.rebalance.delay.ms": "0",
            "listeners": listeners,
            "advertised.listeners": listeners,
            "listener.security.protocol.map": ",".join(map(":".join, LISTENERS.items())),
            "inter.broker.listener.name": "SSL",
            "config.providers": "file",
            "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:admin;User:ANONYMOUS",
            "delegation.token.secret.key": "key",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": f"{self.folder}/admin.pem",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": f"{self.folder}/ca.pem",
            "ssl.principal.mapping.rules": "RULE:^CN=([a-z]+)$/$1/,DEFAULT",
            "listener.name.ssl.ssl.client.auth": "required",
            "listener.name.expired.ssl.keystore.location": f"{self.folder}/expired.pem",
            "sasl.enabled.mechanisms": ",".join(jaas),
            **{f"listener.name.sasl_ssl.{name.lower()}.sasl.jaas.config": text for name, text in jaas.items()},
            f"{oauth}.sasl.server.callback.handler.class": SECURITY_PACKAGE
            + "oauthbearer.OAuthBearerValidatorCallbackHandler",
            f"{oauth}.sasl.oauthbearer.jwks.endpoint.url": self.jwks_url,
            "sasl.oauthbearer.expected.issuer": "idp",
            "sasl.oauthbearer.expected.audience": "kafka",
            "listener.name.reauth.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.reauth.plain.sasl.jaas.config": jaas["PLAIN"],
            "listener.name.reauth.plain.connections.max.reauth.ms": "2000",
        }

    def command(self):
        if not self.is_kafka:
            return [str(OTTLA), "serve", self.config]
        command = java(
            OUR_CLASS_PATH, "kafka.Kafka", self.config, "--override", "log.cleaner.dedupe.buffer.size=4000000"
        )
        command.insert(1, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={self.jwks_url}")
        return command

    def is_ready(self, printed):
        return all(is_open("127.0.0.1", port) for port in self.ports.values()) if self.is_kafka else READY in printed

    def login(self, case):
        at = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}
        sasl = clients.Login(at["SASL_SSL"], f"{self.folder}/ca.pem", mechanism="SCRAM-SHA-512", password=PASSWORD)
        tls = clients.Login(at["SSL"], sasl.ca, f"{self.folder}/admin.pem")
        return {
            **{name: replace(sasl, mechanism=name) for name in LOGIN_MODULES},
            "OAUTHBEARER": replace(sasl, mechanism="OAUTHBEARER", password=self.token),
            "reauthentication": replace(sasl, address=at["REAUTH"], mechanism="PLAIN", count=40),
            "wrong password": replace(sasl, password="wrong"),
            "certificate": tls,
            **{
                f"{name} certificate": replace(tls, pem=f"{self.folder}/{name}.pem")
                for name in ("expired", "untrusted", "odd")
            },
            "expired broker": replace(tls, address=at["EXPIRED"]),
            "untrusted broker": replace(sasl, ca=f"{self.folder}/other-ca.pem"),
        }[case]

    def admin(self, case="certificate", properties=None):
        properties = ClientProperties(self.login(case).java(), properties or {})
        return Admin(properties.bootstrap, cluster=properties.cluster_settings())

    def tool(self, name, case, *words):
        login = self.login(case)
        flags = [
            "--bootstrap-server",
            login.address,
            "--command-config",
            self.write("tool", format_properties(login.java())),
        ]
        return run(java(OUR_CLASS_PATH, f"org.apache.kafka.tools.{name}", *flags, *words))


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    broker = SecuredBroker(tmp_path_factory.mktemp("secured"), is_kafka=False)
    broker.start()
    yield broker
    broker.stop()


@pytest.fixture(autouse=True)
def collect_leaked_sockets():
    yield
    gc.collect()


def matrix(cases):
    return [
        pytest.param(client, case, marks=() if case in IN_CI else pytest.mark.soak)
        for client in (*OTHERS, clients.ottla)
        for case in cases
    ]


def check_accepted(broker, client, case, suffix=""):
    topic = f"{client.__name__}-{case}{suffix}"
    with broker.admin() as admin:
        admin.create_topic(topic)
    assert client(broker.login(case), topic) == "hello"


@pytest.mark.parametrize(("client", "case"), matrix(ACCEPTED))
def test_valid_credentials_work(secured, client, case):
    # Clients re-authenticate as late as 0.1 s before a session expires, so a busy machine can make them too late.
    for attempt in range(4 if case == "reauthentication" else 1):
        before = len(secured.printed)
        check_accepted(secured, client, case, f"-{attempt}")
        if "session expired" not in secured.printed[before:] or client is clients.aiokafka_client:  # it reconnects
            return
    pytest.fail("a session expired in every attempt")


@pytest.mark.parametrize(("client", "case"), matrix(REFUSED))
def test_invalid_credentials_are_refused(secured, client, case, topic):
    before = len(secured.printed)
    with secured.admin() as admin:
        admin.create_topic(topic)

    def refusal():
        with pytest.raises(Exception) as raised:
            client(replace(secured.login(case), timeout=2), topic)
        return raised.value

    error = refusal()
    if case.endswith("broker"):
        assert re.search("(?i)certificate|unable to bootstrap", repr(error) + secured.printed[before:])
        return
    cause = {"wrong password": "invalid credentials", "expired certificate": "has expired"}.get(case, "certificate")
    # The client can fail before the broker has logged why or, on a busy machine, before it has tried to log in.
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while cause not in secured.printed[before:]:
        assert time.monotonic() < deadline
        refusal()


def test_kafka_acls_tool(secured):
    secured.tool("AclCommand", "SCRAM-SHA-256", "--add", "--allow-principal", "User:bob", "--producer", "--topic", "t")
    assert "principal=User:bob" in secured.tool("AclCommand", "certificate", "--list")


@pytest.mark.soak
@pytest.mark.parametrize("case", REFUSED)
def test_kafka_acls_tool_is_refused(secured, case):
    with pytest.raises(AssertionError, match="ended with 1"):
        secured.tool("AclCommand", case, "--list")


@pytest.mark.soak
def test_our_client_on_kafka_and_our_broker_on_its_users_tokens_and_acls(tmp_path):
    broker = SecuredBroker(tmp_path, is_kafka=True)
    broker.start()
    try:
        for case in ACCEPTED:
            check_accepted(broker, clients.ottla, case)
        for case in REFUSED:
            with pytest.raises(KafkaError, match=r"invalid credentials|certificate|TLS failed"):
                clients.ottla(replace(broker.login(case), timeout=1), "refused")
        with broker.admin("odd certificate") as admin:
            token = admin.call(lambda client: client.tokens.create())
        broker.tool(
            "AclCommand", "PLAIN", "--add", "--allow-principal", "User:*", "--producer", "--topic", "ottla-PLAIN"
        )
        jaas = format_jaas_config(
            "SCRAM-SHA-512", {"username": token.token_id, "password": token.hmac, "tokenauth": "true"}
        )
        for is_kafka in (True, False):
            if not is_kafka:
                broker.is_kafka = False
                broker.restart()
            with broker.admin("SCRAM-SHA-512", {"sasl.jaas.config": jaas}) as admin:
                assert [topic.name for topic in admin.list_topics()] == ["ottla-PLAIN"]
            with broker.admin("odd certificate") as admin:
                assert admin.call(lambda client: client.tokens.describe()) == [
                    token
                ]  # so both brokers derive the same principal and HMAC
        assert clients.ottla(broker.login("SCRAM-SHA-256"), "ottla-PLAIN") == "hello"
    finally:
        broker.stop()
