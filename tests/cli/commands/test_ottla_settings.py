"""Ottla's own settings can be seen and unset like Kafka's, and a setting without effect is not stored by mistake."""

import asyncio
import json

import pytest

from ottla.client import sync
from ottla.client.admin import ConfigResource
from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.config.broker_settings import OTTLA_SETTINGS
from ottla.common.config.setting import READ_ONLY
from tests.cli.harness import Ottla
from tests.server.console.support import text_of, visiting

CAP, POLICY, REQUIRED = "ottla.log.max.total.bytes", "ottla.size.cap.policy", "ottla.required.groups"
PREFIXED = {name for name in OTTLA_SETTINGS if name.startswith("ottla.")}
DYNAMIC = sorted(name for name in PREFIXED if OTTLA_SETTINGS[name].update_mode is not READ_ONLY)


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    """Run a command, which must exit with `code`."""

    def run(line, code=0):
        result = Ottla(capsys, monkeypatch)(*line.split(), "-b", ottla_broker.address)
        assert result.code == code, result.err
        return result

    return run


def listed(ottla, resource):
    return {
        row["name"]: (row["value"], row["source"]) for row in json.loads(ottla(f"configs get {resource} --json").out)
    }


@pytest.mark.parametrize("name", DYNAMIC)
@pytest.mark.parametrize(("entity", "source"), [("1", "broker"), ("default", "cluster")])
def test_a_setting_is_listed_and_can_be_unset_where_it_was_set(ottla, ottla_broker, name, entity, source):
    value = "block" if name == POLICY else "50000000000"
    ottla(f"configs set broker {entity} {name}={value}")
    assert listed(ottla, f"broker {entity}")[name] == listed(ottla, "broker 1")[name] == (value, source)
    with sync.Admin(ottla_broker.address) as admin:  # as Kafka's tools ask
        assert name in admin.describe_configs([ConfigResource.broker(1)])[ConfigResource.broker(1)]
    assert ottla(f"configs unset broker {entity} {name}").err == ""
    assert name not in listed(ottla, "broker 1")


def test_a_brokers_list_has_the_settings_of_its_file_and_on_request_the_defaults(ottla):
    assert listed(ottla, "broker 1")["ottla.flush.policy"] == ("os", "file")
    assert listed(ottla, "broker 1 --all").keys() >= PREFIXED


def test_a_script_learns_from_the_exit_code_whether_a_topic_has_required_groups(ottla):
    ottla("topics create t")
    ottla(f"configs get topic t {REQUIRED}", code=1)
    ottla(f"configs set topic t {REQUIRED}=g")
    assert listed(ottla, f"topic t {REQUIRED}") == {REQUIRED: ("g", "topic")}


def test_all_settings_of_a_topic_can_be_copied_to_another(ottla):
    ottla("topics create source")
    ottla(f"topics create target -c {REQUIRED}=g")
    pairs = [f"{name}={value}" for name, (value, _) in listed(ottla, "topic source --all").items()]
    ottla(f"configs set topic target {' '.join(pairs)}")
    assert listed(ottla, "topic target")[REQUIRED] == ("g", "topic")


def test_a_default_that_a_brokers_own_value_overrides_is_explained(ottla, ottla_broker):
    async def broker_page():
        async with visiting(ottla_broker.address) as client:
            return text_of((await client.get("/brokers/1")).text)

    remedy = f"ottla configs unset broker 1 {CAP}"
    ottla(f"configs set broker 1 {CAP}=2000000")
    assert ottla(f"configs set broker default {CAP}=2000000").err == ""
    warning = ottla(f"configs set broker default {CAP}=9000000").err
    assert warning.startswith(f"ottla: warning: broker 1 ignores the default, because it has its own {CAP}=2000000")
    assert remedy in warning
    assert remedy in ottla("configs get broker default").err
    page = asyncio.run(broker_page())
    assert "Overrides the default for all brokers, 9000000" in page
    assert POLICY in page
    assert remedy in ottla(f"configs unset broker default {CAP}").err


def test_unsetting_an_inherited_value_names_the_default(ottla):
    assert ottla(f"configs set broker default {POLICY}=block").err == ""
    assert f"ottla configs unset broker default {POLICY}" in ottla(f"configs unset broker 1 {POLICY}").err


def test_a_name_that_only_a_later_release_may_know_needs_a_confirmation(ottla):
    name = "ottla.future.feature.enable"
    assert f"{name} is not a setting" in ottla(f"configs set broker 1 {name}=1", code=1).err
    assert f"warning: {name} is not a setting" in ottla(f"configs set broker 1 {name}=1 --force").err
    assert ottla(f"configs unset broker 1 {name}").err == ""


@pytest.mark.parametrize("broker", ["1", "default"])
@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("ottla.size.cap.polcy", POLICY),
        ("OTTLA.SIZE.CAP.POLICY", POLICY),
        ("log.max.total.bytes", CAP),
        ("log.retension.ms", "log.retention.ms"),
    ],
)
def test_a_near_miss_is_refused_even_with_force(ottla, broker, name, meant):
    assert f"did you mean {meant}?" in ottla(f"configs set broker {broker} {name}=1 --force", code=1).err
    assert name not in listed(ottla, f"broker {broker}")


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("topics create u -c cleanup.policy=compact -c cleanup.policy=delete", "is given twice"),
        ("topics alter t -c retention.ms=604800000 -c retention.ms=-1", "is given twice"),
        (f"configs set topic t {REQUIRED}=a {REQUIRED}=b", "is given twice"),
        ("configs set broker default log.cleanup.policy=compact log.cleanup.policy=delete", "is given twice"),
        ("topics delete t -X client.id=a -X client.id=b", "is given twice"),
        ("quotas set --user ann producer_byte_rate=1 producer_byte_rate=2", "is given twice"),
        ("topics alter t -u retention.ms -c retention.ms=-1", "is both set and unset"),
        (f"configs set broker default {REQUIRED}=a", "is a setting of topics"),
    ],
)
def test_a_value_that_would_be_ignored_is_refused_even_with_force(ottla, command, problem):
    ottla("topics create t -c retention.ms=86400000")
    assert problem in ottla(f"{command} --force --no-strict", code=1).err
    assert listed(ottla, "topic t")["retention.ms"] == ("86400000", "topic")


def test_a_setting_may_be_repeated_with_the_same_value(ottla):
    assert ottla("topics create t -c cleanup.policy=compact -c cleanup.policy=compact").err == ""


def test_a_plugins_setting_draws_no_warning(ottla):
    assert ottla("configs set broker 1 acme.audit.level=1").err == ""


@pytest.mark.parametrize("name", [CAP, "ottla.cluster.max.total.bytes"])
@pytest.mark.parametrize("value", ["0", "50", "1048575", "-2"])
def test_a_cap_that_was_meant_as_off_or_in_gigabytes_is_refused_and_a_stored_one_is_ignored(ottla, name, value):
    with pytest.raises(ConfigError, match="give the cap in bytes, or -1"):
        BrokerConfig.from_properties({name: value})
    assert "give the cap in bytes" in ottla(f"configs set broker default {name}={value} --force", code=1).err
    assert BrokerConfig.from_properties({}).with_changes({name: value}).integer(name) == -1


@pytest.mark.parametrize(
    ("wanted", "problem"),
    [
        ("-p 2 -c retention.ms=-1 -c cleanup.policy=delete,compact -c min.cleanable.dirty.ratio=0.50", None),
        (f"-c {REQUIRED}=b", None),
        ("-p 4", "t has 3 partitions, not 4"),
        ("-c retention.ms=86400000", "t has retention.ms=-1, not retention.ms=86400000"),
        ("-c cleanup.policy=compact", "not cleanup.policy=compact"),
        (f"-c {REQUIRED}=a,c", f"t has {REQUIRED}=a,b, not"),
    ],
)
def test_an_existing_topic_is_accepted_only_if_it_has_what_was_asked_for(ottla, wanted, problem):
    ottla(f"topics create t -p 3 -c retention.ms=-1 -c cleanup.policy=compact,delete -c {REQUIRED}=a,b")
    err = ottla(f"topics create t --if-not-exists {wanted}", code=1 if problem else 0).err
    assert problem in err if problem else err == "t already exists\n"
