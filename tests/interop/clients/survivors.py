"""Named consumers and producers of three clients, with the verbs of `java/Survivors.java`."""

import subprocess
from contextlib import suppress
from functools import partial

import confluent_kafka

from ottla.client import GroupSettings, ProducerSettings, TopicPartition, sync
from ottla.errors import KafkaError
from tests.interop.clients.jvm import OUR_CLASS_PATH, java


class JavaError(Exception):
    pass


CLIENT_ERRORS = (JavaError, KafkaError, confluent_kafka.KafkaException)


class JavaSurvivors:
    def __init__(self, address):
        command = java(OUR_CLASS_PATH, "Survivors", address)
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __getattr__(self, verb):
        return partial(self._run, verb)

    def _run(self, *words):
        print(*words, file=self._process.stdin, flush=True)
        answer = next(line for line in self._process.stdout if line.startswith(("ok ", "failed ")))
        if answer.startswith("failed "):
            raise JavaError(answer)
        return answer.split()[1:]

    def close(self):
        self._process.kill()
        self._process.communicate()


class ConfluentSurvivors:
    def __init__(self, address):
        self._settings = {"bootstrap.servers": address, "log_level": 0, "reconnect.backoff.max.ms": 500}
        self._consumers, self._producers = {}, {}

    def consumer(self, name, mode, topic):
        settings = {"group.id": name, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        settings["group.protocol"] = "classic" if mode == "assign" else mode
        consumer = self._consumers[name] = confluent_kafka.Consumer(self._settings | settings)
        if mode == "assign":
            consumer.assign([confluent_kafka.TopicPartition(topic, 0)])
        else:
            consumer.subscribe([topic])

    def poll(self, name):
        record = self._consumers[name].poll(0.05)
        if record is None:
            return []
        _raise_if(record.error())
        return [record.value().decode()]

    def commit(self, name):
        self._consumers[name].commit(asynchronous=False)

    def producer(self, name, mode):
        settings = {"enable.idempotence": True}
        if mode == "transactional":
            settings = {"transactional.id": name, "transaction.timeout.ms": 600_000}
        producer = self._producers[name] = confluent_kafka.Producer(self._settings | settings)
        if mode == "transactional":
            producer.init_transactions(60)
            producer.begin_transaction()

    def send(self, name, topic):
        errors = []
        self._producers[name].produce(topic, name, on_delivery=lambda error, _: errors.append(error))
        with suppress(SystemError):  # how the binding raises a fatal error that precedes a delivery report
            self._producers[name].flush(60)
        _raise_if(errors[0])

    def end(self, name):
        self._producers[name].commit_transaction(60)

    def close(self):
        for consumer in self._consumers.values():
            consumer.close()


def _raise_if(error):
    if error is not None:
        raise confluent_kafka.KafkaException(error)


class OurSurvivors:
    def __init__(self, address):
        self._address = address
        self._clients = {}

    def consumer(self, name, mode, topic):
        group = GroupSettings(
            group_id=name, group_protocol="classic" if mode == "assign" else mode, enable_auto_commit=False
        )
        consumer = self._clients[name] = sync.Consumer(self._address, group=group, auto_offset_reset="earliest")
        if mode == "assign":
            consumer.assign([TopicPartition(topic, 0)])
        else:
            consumer.subscribe([topic])

    def poll(self, name):
        record = self._clients[name].next_record(timeout_ms=50)
        return [] if record is None else [record.value.decode()]

    def commit(self, name):
        self._clients[name].commit()

    def producer(self, name, mode):
        settings = {"transactional_id": name, "transaction_timeout_ms": 600_000} if mode == "transactional" else {}
        self._clients[name] = sync.Producer(self._address, settings=ProducerSettings(**settings))
        if mode == "transactional":
            self._clients[name].begin_transaction()

    def send(self, name, topic):
        self._clients[name].send(topic, name.encode())

    def end(self, name):
        self._clients[name].commit_transaction()

    def close(self):
        for client in self._clients.values():
            with suppress(KafkaError):
                client.close()
