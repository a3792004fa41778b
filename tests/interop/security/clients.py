"""Each client logs in, produces "hello" and returns what it consumes. It raises if it is refused."""

import asyncio
import json
import ssl
import sys
import time
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path

import aiokafka
import confluent_kafka
import kafka
from aiokafka.abc import AbstractTokenProvider as AsyncTokenProvider
from kafka.net.sasl.oauth import AbstractTokenProvider

from ottla.client.config.properties import ClientProperties
from ottla.client.sync import Producer
from ottla.common.config.java_classes import SECURITY_PACKAGE
from ottla.common.config.properties import format_properties
from ottla.common.security.sasl.jaas import format_jaas_config
from tests.interop.brokers import OTTLA, ROOT
from tests.interop.clients.client import run
from tests.interop.clients.franz import FRANZ
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.interop.groups.members import NODE_MODULES


@dataclass(frozen=True)
class Login:
    """Has either a client certificate (`pem`) or a mechanism. For OAUTHBEARER, `password` is the token."""

    address: str
    ca: str
    pem: str = ""
    mechanism: str = ""
    username: str = "admin"
    password: str = ""
    count: int = 1
    """How many records to produce, 0.1 s apart."""
    timeout: float = 30

    def sends(self):
        for _ in range(self.count):
            yield b"hello"
            time.sleep(0.1)

    @property
    def protocol(self):
        return "SASL_SSL" if self.mechanism else "SSL"

    @property
    def token_url(self):
        return Path(self.ca).with_name("token").as_uri()

    def java(self):
        common = {"bootstrap.servers": self.address, "security.protocol": self.protocol}
        common |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.ca}
        if self.pem:
            return common | {"ssl.keystore.type": "PEM", "ssl.keystore.location": self.pem}
        if self.mechanism == "OAUTHBEARER":
            handler = SECURITY_PACKAGE + "oauthbearer.OAuthBearerLoginCallbackHandler"
            common |= {
                "sasl.oauthbearer.token.endpoint.url": self.token_url,
                "sasl.login.callback.handler.class": handler,
            }
        jaas = format_jaas_config(self.mechanism, {"username": self.username, "password": self.password})
        return common | {"sasl.mechanism": self.mechanism, "sasl.jaas.config": jaas}

    def librdkafka(self):
        common = {"bootstrap.servers": self.address, "security.protocol": self.protocol, "ssl.ca.location": self.ca}
        if self.pem:
            return common | {"ssl.key.location": self.pem, "ssl.certificate.location": self.pem}
        return common | {
            "sasl.mechanisms": self.mechanism,
            "sasl.username": self.username,
            "sasl.password": self.password,
        }

    def python(self):
        context = ssl.create_default_context(cafile=self.ca)
        common = {"bootstrap_servers": self.address, "security_protocol": self.protocol, "ssl_context": context}
        if self.pem:
            context.load_cert_chain(self.pem)
            return common
        return common | {
            "sasl_mechanism": self.mechanism,
            "sasl_plain_username": self.username,
            "sasl_plain_password": self.password,
        }


def java_client(login, topic):
    command = java(OUR_CLASS_PATH, "SecureClient", topic, str(login.count))
    command.insert(1, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={login.token_url}")
    return run(command, text=format_properties(login.java())).split()[-1]


def kafkajs(login, topic):
    command = ["node", str(ROOT / "tests/interop/clients/js/secure.cjs"), topic]
    return run(command, text=json.dumps(asdict(login)), environment={"NODE_PATH": str(NODE_MODULES)}).strip()


def franz_go(login, topic):
    return run([str(FRANZ), login.address, "secure", topic], text=json.dumps(asdict(login))).strip()


def confluent(login, topic):
    errors = []
    settings = login.librdkafka() | {"error_cb": errors.append}
    if login.mechanism == "OAUTHBEARER":
        settings["oauth_cb"] = lambda _: (login.password, time.time() + 3600)
    producer = confluent_kafka.Producer(settings | {"message.timeout.ms": 30_000})
    try:
        for value in login.sends():
            producer.produce(topic, value)
            while producer.flush(0.05):
                assert not errors, errors
    finally:
        producer.purge()
        producer.close()
    with closing(confluent_kafka.Consumer(settings | {"group.id": topic, "enable.auto.commit": False})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        return consumer.poll(login.timeout).value().decode()


def kafka_python(login, topic):
    """In its own process: after a failed bootstrap it leaves sockets open, whose warnings would fail a later test."""
    command = [sys.executable, "-m", __name__, topic]
    return run(command, text=json.dumps(asdict(login)), environment={"PYTHONPATH": str(ROOT)}).strip()


def run_kafka_python(login, topic):
    class Token(AbstractTokenProvider):
        def token(self):
            return login.password

    settings = login.python() | {"sasl_oauth_token_provider": Token(), "bootstrap_timeout_ms": login.timeout * 1000}
    with closing(kafka.KafkaProducer(**settings)) as producer:
        for value in login.sends():
            producer.send(topic, value).get(login.timeout)
    with closing(kafka.KafkaConsumer(topic, auto_offset_reset="earliest", **settings)) as consumer:
        return next(consumer).value.decode()


def aiokafka_client(login, topic):
    class Token(AsyncTokenProvider):
        async def token(self):
            return login.password

    async def main():
        settings = login.python() | {"sasl_oauth_token_provider": Token()}
        producer = aiokafka.AIOKafkaProducer(**settings)
        try:
            await producer.start()
            for value in login.sends():
                await producer.send_and_wait(topic, value)
        finally:
            await producer.stop()
        async with aiokafka.AIOKafkaConsumer(topic, auto_offset_reset="earliest", **settings) as consumer:
            return (await consumer.getone()).value.decode()

    return asyncio.run(main())


def ottla(login, topic):
    """The library with Java's properties, then the command line with librdkafka's."""
    properties = ClientProperties(login.java(), {"default.api.timeout.ms": login.timeout * 1000})
    with Producer(login.address, cluster=properties.cluster_settings()) as producer:
        for value in login.sends():
            producer.send(topic, value)
    flags = login.librdkafka() | {"sasl.oauthbearer.token.endpoint.url": login.token_url}
    command = [str(OTTLA), "consume", topic, "-n", "1"]
    return run([*command, *(f"-X{name}={value}" for name, value in flags.items())]).strip()


if __name__ == "__main__":
    print(run_kafka_python(Login(**json.load(sys.stdin)), sys.argv[1]))
