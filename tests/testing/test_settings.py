"""A test broker applies each setting that it accepts, or warns that it does not."""

import shlex

import pytest

from ottla.cli.registry import run_command
from ottla.common.config.values import ConfigError
from ottla.testing import EmbeddedBroker, broker_in_thread
from tests.support.registry import Api

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "setting",
    [
        "ottla.registry.address=127.0.0.1:8081",
        "ottla.registry.tls=true",
        "ottla.http.address=127.0.0.1:9080",
        "ottla.console.mode=read-only",
        "num.io.threads=2",
        "sasl.enabled.mechanisms=PLAIN",
    ],
)
def test_the_command_runs_after_a_warning_about_a_setting_without_effect(capfd, setting):
    assert run_command(["run", "-o", setting, "echo", "ran"]) == 0
    out, err = capfd.readouterr()
    assert (out, err.count("\n")) == ("ran\n", 1)
    assert err.startswith("ottla: warning: ") and setting.partition("=")[0] in err


@pytest.mark.parametrize(
    "options",
    [
        "-o num.partitions=3 -o broker.id=0 -t orders",
        "--secure",
        "--secure -o sasl.enabled.mechanisms=SCRAM-SHA-512",
    ],
)
def test_neither_applied_settings_nor_the_brokers_own_cause_a_warning(capfd, options):
    assert run_command(shlex.split(f"run {options} true")) == 0
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("start", [EmbeddedBroker, broker_in_thread])
def test_a_broker_in_python_warns_too(start):
    with (
        pytest.warns(UserWarning, match="test broker: ottla.http.address, num.io.threads$"),
        start({"ottla.http.address": "127.0.0.1:0", "num.partitions": 2, "num.io.threads": 2}),
    ):
        pass


def test_an_ignored_setting_of_another_vendor_causes_a_warning():
    with (
        pytest.warns(UserWarning, match="vendor.telemetry is not a setting"),
        broker_in_thread({"vendor.telemetry": 1}),
    ):
        pass


def test_the_warning_does_not_fail_a_suite_that_turns_warnings_into_errors(run_pytest):
    ini = "[pytest]\nfilterwarnings = error\nottla_settings = ottla.registry.address=127.0.0.1:8081"
    output = run_pytest("def test_it(ottla_broker): ottla_broker.stop(); ottla_broker.start()", ini=ini)
    assert "1 passed, 1 warning" in output and "ottla.registry.address" in output, output


def test_the_registry_accepts_the_allowed_hosts(recwarn):
    with EmbeddedBroker({"ottla.registry.allow.hosts": "registry"}) as broker:
        assert Api(broker.registry_url, Host="registry").get("/subjects") == []
    assert not recwarn


def test_all_unknown_settings_are_named_at_once(capfd):
    assert run_command(shlex.split("run -o num.partition=3 -o zzz=1 -o buffer.memory=1 echo ran")) == 2
    out, err = capfd.readouterr()
    assert out == ""
    assert "settings 'num.partition' (did you mean 'num.partitions'?), 'zzz', 'buffer.memory'" in err


def test_all_unknown_settings_of_a_topic_are_named_at_once(ottla_broker):
    with pytest.raises(ConfigError, match=r"'retention\.m' .*'zzz'"):
        ottla_broker.create_topic("t", configs={"retention.m": 1, "zzz": 1})
