"""The settings of the console's and the registry's ports, and the protection of the passwords that they take."""

import socket
import ssl
from types import SimpleNamespace
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest

from ottla.cli.common import https
from ottla.cli.main import main
from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import adopt_web_settings, read_config
from ottla.cli.serve.port import load_port_tls
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.security.development import create_setup
from ottla.server.web.listening import listen
from tests.common.security.support import BROKER, key_store
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.registry import basic, wait_for_api
from tests.support.web import FREE, serve_with_http, standalone_console

SASL = ("-olisteners=SASL_PLAINTEXT://127.0.0.1:0", "-osasl.enabled.mechanisms=SCRAM-SHA-512")
SASL_SSL = (*SASL, "-olisteners=SASL_SSL://127.0.0.1:0")


def configure(*words):
    options = serve_parser().parse_args(words)
    config = read_config(options)
    adopt_web_settings(options, config)
    return config.warnings, vars(options) | {"override": None}


def fetch(url, trust, **headers):
    with build_opener(ProxyHandler({}), HTTPSHandler(context=trust)).open(Request(url, headers=headers)) as response:
        return response.read().decode()


@pytest.mark.parametrize(
    ("flag", "setting"),
    [
        ("--http-tls", "http.tls=true"),
        ("--console=read-only", "console.mode=read-only"),
        ("--console-allow-anonymous", "console.allow.anonymous=true"),
        ("--console-allow-host=a.example", "console.allow.hosts=a.example"),
        ("--registry-tls", "registry.tls=true"),
        ("--registry-allow-anonymous", "registry.allow.anonymous=true"),
        ("--registry-allow-host=a.example", "registry.allow.hosts=a.example"),
        ("--registry-client-config=file", "registry.client.config=file"),
    ],
)
def test_a_setting_does_what_its_flag_does(flag, setting):
    assert configure(f"-oottla.{setting}") == configure(flag) != configure()


@pytest.mark.parametrize("port", ["http", "registry"])
def test_only_a_port_that_takes_passwords_from_other_hosts_without_tls_draws_a_warning(port):
    def warnings(address, *words):
        return configure(f"-oottla.{port}.address={address}", *words)[0]

    for address in ("0.0.0.0:1", ":1", "[::]:1", "kafka.example:1"):
        assert f"clear text; set ottla.{port}.tls=true" in warnings(address, *SASL)[0]
    for address in ("127.0.0.1:1", "[::1]:1", "localhost:1", ""):
        assert not warnings(address, *SASL)
    assert not warnings(":1")
    assert not warnings(":1", *SASL, f"--{port}-tls", f"-olistener.name.{port}.ssl.keystore.location=own.pem")
    assert not warnings(":1", *SASL, f"-oottla.{port}.tls=false")
    assert bool(warnings(":1", *SASL, "--console=off")) == (port == "registry")


@pytest.mark.parametrize("port", ["http", "registry"])
def test_a_port_that_takes_the_passwords_of_tls_logins_from_other_hosts_serves_https(port):
    def uses_https(address, *words):
        warnings, options = configure(f"-oottla.{port}.address={address}", *SASL_SSL, *words)
        assert warnings == []
        return options[f"{port}_tls"]

    assert uses_https("0.0.0.0:1", f"-olistener.name.{port}.ssl.keystore.location=own.pem")
    assert not uses_https("localhost:1")
    assert not uses_https("0.0.0.0:1", f"-oottla.{port}.tls=false")
    assert uses_https("0.0.0.0:1", "--console=off") == (port == "registry")


def test_a_port_without_a_key_store_uses_that_of_the_tls_logins():
    own = {f"listener.name.sasl_ssl.{name}": value for name, value in key_store(BROKER).items()}
    config = BrokerConfig.from_properties({"listeners": "SASL_SSL://:1", **own})
    assert load_port_tls(config, "http").key_store["ssl.keystore.key"] == BROKER.key


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_the_ipv6_wildcard_answers_over_ipv4():
    with listen("--http", "[::]:0") as listener:
        socket.create_connection(("127.0.0.1", listener.getsockname()[1])).close()


@pytest.mark.parametrize("service", ["console", "registry"])
def test_a_service_that_runs_alone_takes_no_password_of_a_tls_login_in_clear_text(capsys, service):
    login = ("-Xsecurity.protocol=SASL_SSL", "-Xsasl.mechanism=PLAIN", "-Xsasl.username=a", "-Xsasl.password=b")
    with pytest.raises(SystemExit) as ended:
        main([service, "--login", "--listen", "0.0.0.0:0", "-b", f"127.0.0.1:{find_free_port()}", *login])
    assert (ended.value.code, "pass --tls-cert, or --no-tls" in capsys.readouterr().err) == (2, True)


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_service_that_runs_alone_warns_of_other_logins_without_tls(capsys, monkeypatch, has_tls):
    monkeypatch.setattr(https, "client_properties", lambda: {"security.protocol": "SASL_PLAINTEXT"})
    listener = SimpleNamespace(getsockname=lambda: ("0.0.0.0", 1))
    https.check_exposure("console", ":1", listener, has_logins=True, has_tls=has_tls, allows_anonymous=False)
    assert ("clear text" in capsys.readouterr().err) != has_tls


@pytest.mark.slow
def test_the_console_and_the_registry_serve_https(tmp_path):
    settings = create_setup(tmp_path, port=0, password="secret").server | {"ottla.registry.address": FREE}
    settings |= {"ottla.http.tls": "true", "ottla.registry.tls": "true", "ottla.console.allow.hosts": "a.example"}
    trust = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with serve_with_http(tmp_path / "data", settings=settings) as broker:
        assert broker.url.startswith("https:")
        assert fetch(f"{broker.url}/healthz", trust) == "ok\n"
        assert "password" in fetch(broker.url, trust, Host="a.example")
        assert wait_for_api(broker, trust).with_headers(Authorization=basic("admin", "secret")).get("/subjects") == []
        assert "ottla registry on https:" in broker.output

        flags = ("-Xsecurity.protocol=SASL_SSL", "--tls-cert", tmp_path / "broker.pem")
        with standalone_console(broker.address, *flags) as console:
            assert console.url.startswith("https:")
            assert "password" in fetch(console.url, trust)


@pytest.mark.slow
def test_a_refused_key_store_of_the_http_port_is_a_problem(tmp_path):
    create_setup(tmp_path, port=0, password="secret")
    settings = {"ottla.http.tls": "true", "listener.name.http.ssl.keystore.location": tmp_path / "broker.pem"}
    trust = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with serve_with_http(tmp_path / "data", settings=settings) as broker:
        assert 'kind="certificate"' not in fetch(f"{broker.url}/metrics", trust)
        (tmp_path / "broker.pem").write_text("")
        wait_until(lambda: 'kind="certificate"' in fetch(f"{broker.url}/metrics", trust))
