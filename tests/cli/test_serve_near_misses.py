"""A mistaken name stops the broker if it was meant as a protection, and otherwise only draws a warning."""

import pytest

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.settings.decide import decide
from ottla.cli.serve.settings.files import Files
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from tests.support.process import OTTLA, refused


def decision(*words, **variables):
    return decide(serve_parser().parse_args(words), variables, {}, Files())


def refusals(*words, **variables):
    return "\n".join(map(str, decision(*words, **variables).refusals))


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("log.retention.hour", "log.retention.hours"),
        ("log.retention.days", "log.retention."),
        ("log.retention.weeks", "log.retention."),
        ("log.retention.years", "log.retention."),
        ("log.retention.millis", "log.retention."),
        ("log.retention", "log.retention."),
        ("log.retension.ms", "log.retention.ms"),
        ("retention.ms", "log.retention.ms"),
        ("cleanup.policy", "log.cleanup.policy"),
        ("log_retention_hours", "log.retention.hours"),
        ("KAFKA_LOG_RETENTION_HOURS", "log.retention.hours"),
        ("offsets.retention.days", "offsets.retention.minutes"),
        ("offset.retention.minutes", "offsets.retention.minutes"),
        ("log.cleaner.enabled", "log.cleaner.enable"),
        ("logs.dirs", "log.dirs"),
        ("flush.policy", "ottla.flush.policy"),
        ("ottla.flush.polcy", "ottla.flush.policy"),
        ("ottla.cluster.delete.delay.days", "ottla.cluster.delete.delay.ms"),
        ("ottla.required.groups", "ottla.required.groups, which is set on each topic"),
        ("authorizer.class", "authorizer.class.name"),
        ("authoriser.class.name", "authorizer.class.name"),
        ("super.user", "super.users"),
        ("listener", "listeners"),
        ("ssl.client.aut", "ssl.client.auth"),
        ("sasl.oauthbearer.expected.audiences", "sasl.oauthbearer.expected.audience"),
        ("listener.name.external.ssl.client.aut", "listener.name.external.ssl.client.auth"),
        ("listener.name.a.plain.sasl.jaas.confg", "listener.name.a.plain.sasl.jaas.config"),
        ("listeners.name.external.ssl.client.auth", "listener.name.external.ssl.client.auth"),
        ("ottla.http.tsl", "ottla.http.tls"),
        ("log.retention.time.ms", "log.retention.ms"),
        ("ssl.client.authentication", "ssl.client.auth"),
        ("listener.name.external.ssl.need.client.auth", "listener.name.external.ssl.client.auth"),
        ("authorizer", "authorizer.class.name"),
        ("ottla.fsync.policy", "ottla.flush.policy"),
    ],
)
def test_a_near_miss_of_a_protection_is_refused(name, meant):
    listeners = "listeners=EXTERNAL://:1,A://:2 listener.security.protocol.map=EXTERNAL:SASL_SSL,A:SASL_SSL"
    words = [f"-o{one}" for one in (*listeners.split(), "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER", f"{name}=3")]
    assert f"{name} is not a broker setting; did you mean {meant}" in refusals(*words)


@pytest.mark.parametrize(
    "name",
    [
        "num.partition",
        "log.retention.byte",
        "log.retention.check.interval",
        "log.cleanup.interval.mins",
        "zookeeper.connect",
        "zookeeper.set.acl",
        "zookeeper.ssl.client.enable",
        "zookeeper.ssl.keystore.location",
        "zookeeper.ssl.endpoint.identification.algorithm",
        "confluent.metadata.server.listeners",
        "confluent.metrics.reporter.sasl.jaas.config",
        "confluent.authorizer.access.rule.providers",
        "ssl.keystore.filename",
        "ssl.keystore.credentials",
        "security.protocol",
        "sasl.mechanism",
        "advertised.host.name",
        "listener.name.internal.confluent.oauth.groups.claim.name",
    ],
)
def test_other_unknown_names_pass(name):
    assert refusals(f"-o{name}=1") == ""


@pytest.mark.parametrize(
    ("variable", "on_host", "in_container"),
    [
        ("KAFKA_LOG_RETENTION_DAYS", True, True),
        ("KAFKA_CFG_SSL_CLIENT_AUT", True, True),
        ("OTTLA_FLUSH_POLICY", True, True),
        ("LOG_RETENTION_HOURS", False, True),
        ("KAFKA_RETENTION_MS", False, True),
        ("KAFKA_SSL_TRUSTSTORE", False, True),
        ("KAFKA_SSL_KEYSTORE_FILENAME", False, False),
        ("KAFKA_TLS_TRUSTSTORE_FILE", False, False),
        ("KAFKA_LOG4J_ROOT_LOGLEVEL", False, False),
        ("KAFKA_NUM_PARTITION", False, False),
        ("SSL_KEY_PASSWORD", False, False),
    ],
)
def test_a_variable_is_refused_unless_it_may_have_another_purpose(tmp_path, variable, on_host, in_container):
    def is_refused(*words):
        words += ("-olisteners=SSL://:1", "-ossl.client.auth=required", "-olistener.name.a.ssl.key.password=1")
        return variable in refusals(*words, **{variable: "1"})

    assert (is_refused(), is_refused("--container", str(tmp_path))) == (on_host, in_container)


@pytest.mark.slow
def test_a_near_miss_fails_the_check_and_the_start(tmp_path):
    for options in (["--check"], ["--data", str(tmp_path / "data"), "--listen", "127.0.0.1:0"]):
        code, error = refused([*OTTLA, "serve", *options, "-ocleanup.policy=compact", "-olog.retention.days=365"])
        named = [line.split()[1] for line in error.splitlines() if "is not a broker setting" in line]
        assert (code, named) == (2, ["cleanup.policy", "log.retention.days"])
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("settings", [{"super.users": "User:admin"}, {"allow.everyone.if.no.acl.found": "false"}])
def test_a_restriction_of_access_needs_an_authorizer_or_an_empty_setting(settings):
    with pytest.raises(ConfigError, match="without an authorizer, everyone may do everything"):
        BrokerConfig.from_properties(settings)
    assert BrokerConfig.from_properties(settings | {"authorizer.class.name": ""}).warnings == []


def test_a_longer_retention_that_an_earlier_sources_unit_would_hide_is_refused():
    for hours in ("3", "-1"):
        refused = refusals(f"-olog.retention.hours={hours}", KAFKA_LOG_RETENTION_MS="7200000")
        assert "log.retention.hours from -o would not apply" in refused
    accepted = decision("-olog.retention.hours=2", KAFKA_LOG_RETENTION_MS="7200000")
    assert accepted.warnings == ["log.retention.ms from the environment overrides log.retention.hours from -o"]
