"""Client properties on the command line: -X, --config, profiles and -v."""

import json
from unittest.mock import Mock

import pytest

from ottla.client.config.profiles import profile_path
from ottla.client.config.properties import ClientProperties
from ottla.client.network.metadata import parse_bootstrap
from tests.cli.harness import DEAD
from tests.support.process import command, refused


def test_precedence(ottla, address, tmp_path):
    file = tmp_path / "client.properties"
    file.write_text(f"metadata.broker.list={address}\n")
    ottla("profiles", "set", "dead", f"bootstrap.servers={DEAD}")
    words = ["topics", "create", "t", "--validate-only"]
    for flag, value, code in [
        ("--profile", "dead", 3),
        ("--config", str(file), 0),
        ("-X", f"bootstrap.servers={DEAD}", 3),
        ("-b", f"PLAINTEXT://{address}", 0),
    ]:
        words += [flag, value]
        assert ottla(*words).code == code, words


def test_flags_override_properties_only_when_given(ottla):
    ottla("topics", "create", "sizes")
    words = ("produce", "sizes", "--json", "-X", "compression.codec=gzip")
    sizes = [json.loads(ottla(*words, *flags, stdin=b"x" * 5000).out)["bytes"] for flags in ((), ("-z", "none"))]
    assert sizes[0] < 500 < sizes[1]
    assert ottla("consume", "sizes", "-u", "end", "-X", "auto.offset.reset=latest")[:2] == (0, "")


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        ("-X linger.sm=1", 1, "did you mean linger.ms?"),
        ("-X linger.ms=soon", 2, "linger.ms: expected a number"),
        ("-X SECURITY_PROTOCOL=SSL", 1, "did you mean security.protocol?"),
        ("-X client.id='ann'", 0, "quotes are part of the value"),
        ("--config missing", 2, "cannot read missing"),
        ("--profile missing", 2, "does not exist"),
        ("--profile ../outside", 2, "invalid profile name"),
    ],
)
def test_mistakes_are_named(ottla, flags, code, message):
    result = ottla("topics", "list", *flags.split())
    assert (result.code, message in result.err) == (code, True)


def test_profiles_are_private(ottla):
    ottla("profiles", "set", "private", "client.id=ann", "sasl.password=hunter2", "acks=1")
    ottla("profiles", "set", "private", "--unset", "request.required.acks")
    assert profile_path("private").stat().st_mode & 0o777 == 0o600
    assert json.loads(ottla("profiles", "show", "private", "--json").out) == {"client.id": "ann", "sasl.password": None}


def test_the_trace_shows_requests_and_errors(ottla, address):
    err = ottla("topics", "delete", "missing", "-v").err
    assert f"-> {address} DeleteTopics v" in err
    assert " ms: UNKNOWN_TOPIC_OR_PARTITION" in err


def test_serve_refuses_utf16(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("log.retention.ms=-1\n", encoding="utf-16")
    code, err = refused([*command(tmp_path / "data"), str(file)])
    assert (code, str(file) in err, "save it as UTF-8" in err) == (2, True, True)


@pytest.mark.parametrize("address", ["ann:hunter2@host", "SASL_SSL://ann:hunter2@host:9092", "ann:hunter2,x@host"])
def test_an_address_with_a_login_is_refused_without_quoting_it(address):
    for parse in (parse_bootstrap, lambda text: ClientProperties({"bootstrap.servers": text})):
        with pytest.raises(ValueError, match="cannot contain a login") as raised:
            parse(address)
        assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "line",
    [
        "users set alice hunter2",
        "topics list -X sasl.password hunter2",
        "topics list -X sasl.password=my hunter2 too",
        "produce t -X sasl.password hunter2",
        "produce t -X basic.auth.user.info= ann:hunter2",
    ],
)
def test_a_usage_error_hides_a_stray_password(ottla, line):
    result = ottla(*line.split())
    assert (result.code, "hidden" in result.err, "hunter2" in result.err) == (2, True, False)


def test_other_stray_arguments_are_quoted(ottla):
    assert "(orders)" in ottla("ping", "orders").err


@pytest.mark.parametrize(
    "words",
    ["topics list --profile p", "profiles list", "profiles show p", "profiles set p acks=1", "profiles delete p"],
)
def test_profiles_without_a_home_directory_name_the_variables_to_set(ottla, monkeypatch, words):
    monkeypatch.delenv("XDG_CONFIG_HOME")
    monkeypatch.setattr("pathlib.Path.home", Mock(side_effect=RuntimeError("Could not determine home directory.")))
    result = ottla(*words.split())
    assert result.code == 2
    assert "set HOME or XDG_CONFIG_HOME" in result.err
