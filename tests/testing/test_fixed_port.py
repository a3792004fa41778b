"""`ottla run --port` and `ottla_port` serve suites that have the broker's port written into them."""

import shlex
import socket
import sys

import pytest
import yaml
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12
from cryptography.x509 import load_pem_x509_certificate

from ottla.cli.registry import run_command
from ottla.client.sync import Admin
from ottla.common.config.environment import apache_properties
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.testing.fixed_port import FixedPortBroker
from tests.support.pages import OTTLA, ROOT, left_to
from tests.support.ports import find_free_port, is_open

pytestmark = pytest.mark.slow

needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")

CONNECT_AT_IMPORT = """
from ottla.client.sync import Admin
with Admin("localhost:{port}") as admin:
    admin.create_topic("early")
"""


@pytest.mark.parametrize("options", ["", "--secure", "-o listeners=PLAINTEXT://127.0.0.1:0"])
def test_the_nodes_take_consecutive_ports(capfd, options):
    port = find_free_port(3)
    assert run_command(shlex.split(f"run --port {port} --brokers 3 {options} printenv OTTLA_BOOTSTRAP")) == 0
    assert capfd.readouterr() == (f"127.0.0.1:{port},127.0.0.1:{port + 1},127.0.0.1:{port + 2}\n", "")


def test_the_recipe_carries_over_the_settings_of_its_compose_file(capfd):
    test = "tests/testing/test_fixed_port.py::test_the_recipe_carries_over_the_settings_of_its_compose_file"
    compose, command = left_to(ROOT / "docs/testing/README.md", test)
    variables = yaml.safe_load(compose.text)["services"]["kafka"]["environment"]
    port = find_free_port()
    words = recipe_options(command, port)
    overrides = {word.partition("=")[0]: word.partition("=")[2] for word in words if "=" in word}
    assert overrides.items() <= apache_properties({name: str(value) for name, value in variables.items()}).items()
    assert variables["KAFKA_CREATE_TOPICS"] in words

    topics = f"{shlex.join(OTTLA)} topics"
    script = f"{topics} create new -b localhost:{port} && {topics} list -b localhost:{port}"
    assert run_command([*words, "sh", "-c", script]) == 0
    assert capfd.readouterr().out.endswith("new\t3\t1\norders\t6\t1\nprices\t1\t1\n")


def recipe_options(block, port=9092):
    """Return the words of the recipe's command between `ottla` and `--`."""
    words = shlex.split(block.text.replace("\\\n", "").replace("9092", str(port)))
    return words[1 : words.index("--")]


def test_the_recipe_sets_the_suites_variable(capfd):
    test = "tests/testing/test_fixed_port.py::test_the_recipe_sets_the_suites_variable"
    (command,) = left_to(ROOT / "docs/testing/README.md", test)
    assert run_command([*recipe_options(command), "printenv", "KAFKA_BROKERS"]) == 0
    assert capfd.readouterr().out.startswith("127.0.0.1:")


def test_the_recipe_keeps_the_containers_users_and_key_store(capfd, tmp_path, monkeypatch):
    test = "tests/testing/test_fixed_port.py::test_the_recipe_keeps_the_containers_users_and_key_store"
    (command,) = left_to(ROOT / "docs/testing/README.md", test)
    monkeypatch.chdir(tmp_path)
    module = "org.apache.kafka.common.security.plain.PlainLoginModule required"
    (tmp_path / "jaas.conf").write_text(f'KafkaServer {{ {module} user_ann="secret"; }};')
    authority = create_authority()
    server = issue_certificate(authority, "broker", ["localhost"])
    key = load_pem_private_key(server.key.encode(), None)
    certificate = load_pem_x509_certificate(server.certificate.encode())
    password = BestAvailableEncryption(b"changeit")
    store = pkcs12.serialize_key_and_certificates(b"broker", key, certificate, None, password)
    (tmp_path / "kafka.keystore.p12").write_bytes(store)
    (tmp_path / "ca.pem").write_text(authority.certificate)
    (tmp_path / "client.properties").write_text(
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem\n"
        f'sasl.jaas.config={module} username="ann" password="secret";\n'
    )
    port = find_free_port()
    create = [*OTTLA, "topics", "create", "t", "-b", f"localhost:{port}", "--config", "client.properties"]
    assert run_command([*recipe_options(command, port), *create]) == 0
    assert "without effect" not in capfd.readouterr().err


def test_a_taken_port_in_a_setting_gets_no_advice_that_is_meant_for_serve(capfd):
    with socket.create_server(("127.0.0.1", port := find_free_port())):
        assert run_command(shlex.split(f"run -o listeners=PLAINTEXT://127.0.0.1:{port} echo ran")) == 1
    out, err = capfd.readouterr()
    assert out == "" and "in use" in err and "--listen" not in err


def test_a_second_run_starts_although_connections_of_the_first_linger():
    port = find_free_port()
    with FixedPortBroker(port, {}):
        connection = socket.create_connection(("127.0.0.1", port))
    connection.close()  # the broker has closed first, so its end is the one in TIME_WAIT
    assert run_command(["run", "--port", str(port), sys.executable, "-c", CONNECT_AT_IMPORT.format(port=port)]) == 0


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "0.0.0.0", pytest.param("::1", marks=needs_ipv6), pytest.param("::", marks=needs_ipv6)]
)
@pytest.mark.parametrize("node", [0, 2])
def test_the_command_does_not_run_if_a_port_is_taken(capfd, host, node):
    port = find_free_port(3)
    with socket.create_server((host, port + node), family=socket.AF_INET6 if ":" in host else socket.AF_INET):
        assert run_command(shlex.split(f"run --port {port} --brokers 3 echo ran")) == 1
    out, err = capfd.readouterr()
    assert out == "" and f"port {port + node} is in use" in err


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "0.0.0.0", pytest.param("::1", marks=needs_ipv6), pytest.param("::", marks=needs_ipv6)]
)
def test_the_command_does_not_run_if_the_registrys_port_is_taken(capfd, host):
    port = find_free_port()
    with socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET):
        assert run_command(shlex.split(f"run --registry-port {port} echo ran")) == 1
    out, err = capfd.readouterr()
    assert out == "" and f"port {port} is in use" in err


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("[::1]", marks=needs_ipv6)])
def test_a_registry_on_a_fixed_port_serves_both_addresses_of_localhost(capfd, host):
    port = find_free_port()
    script = f"printenv SCHEMA_REGISTRY_URL && {shlex.join(OTTLA)} schemas list --json --registry http://{host}:{port}"
    assert run_command(["run", "--registry-port", str(port), "sh", "-c", script]) == 0
    assert capfd.readouterr() == (f"http://127.0.0.1:{port}\n[]\n", "")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--port 0", "--port"),
        ("--port 65536", "--port"),
        ("--registry-port 0", "--registry-port"),
        ("--port 12001 --brokers 2 --registry-port 12002", "12002 is the port of a broker"),
        ("--port 65535 --brokers 2", "the ports 65535 to 65536"),
        ("--port 12001 -o listeners=PLAINTEXT://127.0.0.1:12002", "contradicts the fixed port 12001"),
        ("--port 12001 -o advertised.listeners=PLAINTEXT://localhost:12002", "contradicts the fixed port 12001"),
    ],
)
def test_an_impossible_port_is_a_usage_error(capfd, options, message):
    assert run_command(shlex.split(f"run {options} echo ran")) == 2
    out, err = capfd.readouterr()
    assert out == "" and message in err


@needs_ipv6
def test_a_node_serves_both_addresses_of_localhost_while_it_runs():
    port = find_free_port(2)
    with FixedPortBroker(port, {}, brokers=2) as broker:
        broker.stop_node(2)
        broker.restart()
        assert not is_open("127.0.0.1", port + 1)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("::1", port + 1))
        broker.start_node(2)
        with Admin(f"[::1]:{port + 1}") as admin:
            admin.create_topic("t")
        assert broker.topics() == ["t"]


@needs_ipv6
@pytest.mark.parametrize("host", ["", "0.0.0.0"])
def test_a_listener_from_a_compose_file_serves_both_addresses_of_localhost(host):
    port = find_free_port()
    settings = {"listeners": f"PLAINTEXT://{host}:{port}", "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}"}
    with FixedPortBroker(port, settings) as broker, Admin(f"[::1]:{port}") as admin:
        admin.create_topic("t")
        assert broker.topics() == ["t"]


def test_the_session_broker_is_on_the_port_before_any_import(run_pytest, tmp_path):
    port = find_free_port()
    (tmp_path / "conftest.py").write_text(CONNECT_AT_IMPORT.format(port=port))
    source = f"""
def test_it(ottla_session_broker, ottla_broker):
    assert (ottla_session_broker.address, ottla_session_broker.topics()) == ("127.0.0.1:{port}", ["early"])
    assert ottla_broker.address != ottla_session_broker.address and ottla_broker.topics() == []
"""
    output = run_pytest(source, "-v", "-pxdist", "-n0", ini=f"[pytest]\nottla_port = {port}")
    assert "1 passed" in output and f"test broker at 127.0.0.1:{port}" in output, output


def test_one_process_can_run_pytest_twice(run_pytest):
    twice = "import pytest, sys; pytest.main(sys.argv[2:]); pytest.main(sys.argv[2:])"
    output = run_pytest("def test_it(): ...", ini=f"[pytest]\nottla_port = {find_free_port()}", launcher=("-c", twice))
    assert output.count("1 passed") == 2, output


def test_no_test_runs_if_the_port_is_taken(run_pytest):
    with socket.create_server(("127.0.0.1", port := find_free_port())):
        output = run_pytest("def test_it(): ...", ini=f"[pytest]\nottla_port = {port}")
        assert output.startswith(f"ERROR: cannot start the broker for ottla_port: port {port} is in use"), output
        assert "1 passed" in run_pytest("def test_it(): ...", "-oottla_port=", ini=f"[pytest]\nottla_port = {port}")


def test_under_xdist_the_run_stops_and_recommends_ottla_run(run_pytest):
    port = find_free_port()
    output = run_pytest("def test_it(): ...", "-pxdist", "-n2", ini=f"[pytest]\nottla_port = {port}")
    assert f"ottla run --port {port}" in output and "passed" not in output and "INTERNALERROR" not in output, output


@pytest.mark.parametrize("value", ["0", "65536", "localhost:9092"])
def test_an_invalid_port_in_the_ini_file_is_a_usage_error(run_pytest, value):
    output = run_pytest("def test_it(): ...", ini=f"[pytest]\nottla_port = {value}")
    assert output.startswith("ERROR: ottla_port") and "from 1 to 65535" in output, output
