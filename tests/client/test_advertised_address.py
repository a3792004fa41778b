"""An advertised address that is unreachable, or that belongs to another cluster, as behind a remapped port."""

from contextlib import ExitStack

import pytest

from ottla.client import ClientProperties, ClusterSettings, ConnectionSettings, ProducerSettings, sync
from ottla.client.errors import ConnectionLost
from ottla.testing import EmbeddedBroker
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla
from tests.support.ports import find_free_port

IMPATIENT = ("-X", "default.api.timeout.ms=0")


@pytest.fixture
def misrouted():
    """Start a broker that advertises the given address, and return its real one."""
    with ExitStack() as stack:

        def start(advertised):
            address = f"127.0.0.1:{find_free_port()}"
            settings = {"listeners": f"PLAINTEXT://{address}", "advertised.listeners": f"PLAINTEXT://{advertised}"}
            stack.enter_context(broker_in_thread(settings))
            return address

        yield start


@pytest.mark.parametrize("version", ["4.4", "3.9", "2.1"])
def test_no_command_reaches_the_cluster_at_the_advertised_address(misrouted, version, capsys, monkeypatch):
    ottla = Ottla(capsys, monkeypatch)
    with EmbeddedBroker(kafka_version=version) as other:
        other.create_topic("orders")
        meant = misrouted(other.address)
        for command, code in ((("topics", "delete", "orders"), 3), (("ping",), 1)):
            result = ottla(*command, "-b", meant, *IMPATIENT)
            assert result.code == code
            assert "another cluster" in result.err
            assert "--use-bootstrap-address" in result.err
        assert "different clusters" in ottla("ping", "-b", f"{meant},{other.address}").err
        assert "orders" in other.topics()


def test_a_client_of_an_older_cluster_checks_the_cluster_id_too():
    with EmbeddedBroker(kafka_version="3.9") as meant, EmbeddedBroker(kafka_version="3.9") as other:
        other.create_topic("orders")
        ports = iter([meant.address])

        async def resolve(host, port):
            return host, int(next(ports, other.address).rpartition(":")[2])

        cluster = ClusterSettings(connection=ConnectionSettings(resolve=resolve), api_timeout_ms=0)
        with sync.Admin(meant.address, cluster=cluster) as admin, pytest.raises(ConnectionLost, match="another"):
            admin.delete_topic("orders")
        assert "orders" in other.topics()


def test_every_client_can_keep_using_the_bootstrap_address(misrouted, capsys, monkeypatch, caplog):
    address = misrouted(f"127.0.0.1:{find_free_port()}")
    with (
        sync.Admin(address, cluster=ClusterSettings(api_timeout_ms=0)) as admin,
        pytest.raises(ConnectionLost, match=r"connection refused.*use_bootstrap_address"),
    ):
        admin.create_topic("t")
    assert "use_bootstrap_address" in caplog.text
    cluster = ClientProperties({"ottla.use.bootstrap.address": "true"}).cluster_settings()
    settings = ProducerSettings(transactional_id="id")
    with sync.Producer(address, settings=settings, cluster=cluster) as producer, producer.transaction():
        producer.send("t", b"through the tunnel")
    ottla = Ottla(capsys, monkeypatch)
    assert ottla("consume", "t", "-n", "1", "-b", address, "--use-bootstrap-address").out == "through the tunnel\n"
    assert ottla("ping", "-b", address, "--use-bootstrap-address").code == 0
