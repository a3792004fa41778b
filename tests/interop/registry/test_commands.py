"""`ottla serve --registry` and `ottla registry` as processes."""

import os
import signal
import ssl
import subprocess

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client.config.properties import ClientProperties
from ottla.client.sync import Admin
from ottla.common.security.development import create_setup
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import OTTLA, command, refused, serving
from tests.support.registry import FREE, Api, avro, basic, serve_with_registry, standalone_registry, wait_for_api
from tests.support.web import csrf_token, request


def with_console(server):
    server.url = server.wait_for_output(r"^ottla console on (\S+)\n")[1]
    return server


def test_the_console_shows_the_brokers_own_registry(server, api):
    api.register("shown-value", avro("Shown"))
    assert "shown-value" in request(with_console(server), "/schemas").text


def test_only_allowed_host_names_are_served(api):
    assert api.with_headers(Host="Registry.example:8081").get("/") == {}
    assert api.with_headers(Host="other.example").error("GET", "/") == 40301


def test_schemas_outlast_kills_and_are_served_read_only(tmp_path):
    with serve_with_registry(tmp_path) as server:
        assert server.api.get("/subjects") == []
        assert not (tmp_path / "_schemas-0").exists()
        server.api.register("a", avro("A"))
        os.kill(int(subprocess.check_output(["pgrep", "-P", str(server.process.pid)])), signal.SIGKILL)
        assert server.api.register("b", avro("B")) == 2
    with serving([*OTTLA, "serve", "--read-only", tmp_path, "--listen", FREE, "--registry", FREE]) as server:
        api = wait_for_api(server)
        assert api.register("b", avro("B")) == 2
        assert api.error("POST", "/subjects/c/versions", avro("C"), saying="read-only") == 50001
        assert server.stop() == 0
        assert "Traceback" not in server.printed


def test_the_registry_is_disabled_off_loopback_without_a_login(tmp_path):
    port = find_free_port()
    with serving([*command(tmp_path), "--registry", f"0.0.0.0:{port}"]) as server:
        assert Api(f"http://127.0.0.1:{port}").error("GET", "/subjects", saying="--registry-allow-anonymous") == 40301
        assert "The registry is disabled" in server.printed


def test_tls_without_a_key_store_fails_startup(tmp_path):
    code, message = refused([*command(tmp_path), "--registry", FREE, "--registry-tls"])
    assert (code, "--registry-tls: ssl.keystore.location" in message) == (2, True)


def test_a_standalone_registry_waits_for_its_broker(tmp_path):
    address = f"127.0.0.1:{find_free_port()}"
    with standalone_registry(address) as registry:
        assert registry.api.error("GET", "/subjects", saying="connection refused") == 50001
        registry.wait_for_output("cannot use the Kafka cluster")
        with serving(command(tmp_path, listen=address)):
            assert wait_until(lambda: registry.api.register("s", avro("R")), ignoring=AssertionError) == 1
            registry.wait_for_output("can use _schemas again")
        assert registry.api.get("/schemas/ids/1")["subject"] == "s"
        assert registry.stop() == 0


def test_a_secured_broker_applies_acls_over_tls(tmp_path):
    setup = create_setup(tmp_path, port=0, password="secret")
    tls = ssl.create_default_context(cadata=setup.authority.certificate)
    flags = ("--http", FREE, "--registry", FREE, "--registry-tls")
    with serving([*OTTLA, "serve", tmp_path / "server.properties", *flags]) as server:
        with Admin(
            server.address,
            cluster=ClientProperties(setup.client | {"bootstrap.servers": server.address}).cluster_settings(),
        ) as admin:
            admin.users.set_password("ann", "hers")
            admin.acls.create([Acl("User:ann", Operation.WRITE, Resource.TOPIC, "orders")])
        own = wait_for_api(server, tls)
        own.with_headers(Authorization=basic("admin", "secret")).register("payroll-value", avro("Pay"))
        flags = ("--config", tmp_path / "client.properties", "--tls-cert", tmp_path / "broker.pem")
        with standalone_registry(server.address, *flags, tls=tls) as standalone:
            for api in (own, standalone.api):
                assert api.url.startswith("https://")
                assert api.error("GET", "/subjects") == 40101
                ann = api.with_headers(Authorization=basic("ann", "hers"))
                assert ann.register("orders-value", avro("Order")) == 2
                assert ann.get("/subjects") == ["orders-value"]

        renewed = create_authority("Renewed")
        (tmp_path / "broker.pem").write_text(issue_certificate(renewed, "broker", LOCAL_HOSTS).pem)
        with pytest.raises(ssl.SSLCertVerificationError):
            own.get("/")
        form = {"user": "ann", "password": "hers", "mechanism": "SCRAM-SHA-512"}
        login = request(with_console(server), "/login", form | {"csrf": csrf_token(server, "/login")})
        page = request(server, "/schemas", Cookie=login.headers["Set-Cookie"].partition(";")[0]).text
        assert ("orders-value" in page, "payroll-value" in page) == (True, False)
