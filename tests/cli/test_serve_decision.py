"""What `decide` makes of a container, as a table. Each row has its variables, mounts and files, and the outcome."""

import re
import sys
import tarfile
from typing import NamedTuple

import pytest

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.settings.decide import decide
from ottla.cli.serve.settings.files import Files
from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from tests.released.history import RELEASES

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the image runs on Linux")

OWN, CONFLUENT, BITNAMI = "/var/lib/ottla", "/var/lib/kafka/data", "/bitnami/kafka/data"
META = f"{CONFLUENT}/meta.properties"
BY_OTTLA = "node.id=1\nversion=1\n"
COMMENTED = f"# moved here in May\n{BY_OTTLA}"
FROM_ZOOKEEPER = "#\nversion=0\nbroker.id=1\n"
COPY_THE_TOPICS = "ZooKeeper, which Ottla cannot open.* copy the topics .* empty volume"
EMPTY_AUTHORIZER = "KAFKA_CFG_AUTHORIZER_CLASS_NAME="
TLS = "KAFKA_LISTENERS=SSL://:9093"


class Row(NamedTuple):
    """`mounts` are lasting volumes. `warnings` and `refusals` have a pattern for each message. None is no setting."""

    variables: str = ""
    mounts: tuple = ()
    files: frozendict = frozendict()
    settings: frozendict = frozendict()
    warnings: tuple = ()
    refusals: tuple = ()


def harmless(variables):
    """The last variable is a near miss that changes nothing."""
    return Row(variables, warnings=[f"{variables.split()[-1].partition('=')[0]} .*did you mean"])


def harmful(variables):
    return Row(variables, refusals=[f"{variables.split()[-1].partition('=')[0]} is not a broker setting"])


TABLE = {
    "nothing": Row(settings={"log.dirs": OWN, "advertised.listeners": "PLAINTEXT://localhost:9092"}),
    "all refusals at once": Row(
        "KAFKA_NUM_PARTITIONS=many KAFKA_SUPER_USERS=User:a KAFKA_LOG_RETENTION_DAYS=9 KAFKA_SSL_KEYSTORE_LOCATION=a "
        "KAFKA_SSL_KEY_CREDENTIALS=missing KAFKA_CLIENT_USERS=ann",
        [CONFLUENT],
        {META: COMMENTED},
        refusals=["cannot read", "cannot be used", "0 passwords", "num.part", "super.users", "_DAYS", "asks for TLS"],
    ),
    "invalid listeners cause no further refusal": Row(
        "KAFKA_LISTENERS=OUT://:1 KAFKA_SSL_KEYSTORE_LOCATION=a KAFKA_CLIENT_USERS=a KAFKA_CLIENT_PASSWORDS=b",
        refusals=["OUT"],
    ),
    # ---- near misses
    "the default": harmless("KAFKA_DELETE_TOPIC_ENABLED=TRUE"),
    "not the default": harmful("KAFKA_DELETE_TOPIC_ENABLED=false"),
    "the default, which is overridden": harmful("KAFKA_DELETE_TOPIC_ENABLE=false KAFKA_DELETE_TOPIC_ENABLED=true"),
    "the configured value": harmless("KAFKA_LOG_CLEANUP_POLICY=compact KAFKA_CLEANUP_POLICY=compact"),
    "the default without a prefix": harmless("LOG_RETENTION_HOURS=168"),
    "an invalid value": harmful("KAFKA_LOG_RETENTION_HOUR=long"),
    "the same time": harmless("KAFKA_RETENTION_MS=604800000"),
    "the same time in days": harmless("KAFKA_LOG_RETENTION_DAYS=7"),
    "a mistyped unit": harmless("KAFKA_LOG_RETENTION_HRS=168"),
    "no limit in another unit": harmless("KAFKA_LOG_RETENTION_MS=-1 KAFKA_LOG_RETENTION_DAYS=-1"),
    "the same number in another unit": harmful("KAFKA_LOG_RETENTION_DAYS=168"),
    "the same number without a unit": harmful("KAFKA_LOG_RETENTION=168"),
    "the default of an overridden unit": harmful("KAFKA_LOG_RETENTION_MS=1000 KAFKA_LOG_RETENTION_HOUR=168"),
    "a setting without effect": harmless("KAFKA_SASL_MECHANISM_INTER_BROKER=SCRAM-SHA-256"),
    "a setting that no listener reads": harmless("KAFKA_SSL_KEYSTORE_PASWORD=a"),
    "a setting that a listener reads": harmful(f"{TLS} KAFKA_SSL_KEYSTORE_PASWORD=a"),
    "a demand that no listener meets": harmful("KAFKA_SSL_CLIENT_AUT=required"),
    "a demand that is met": harmless(
        f"{TLS} KAFKA_SSL_CLIENT_AUTH=required KAFKA_LISTENER_NAME_SSL_SSL_CLIENT_AUT=required"
    ),
    "a default that needs an authorizer": harmful("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUN=false"),
    "a setting for an authorizer that is off": harmless("KAFKA_ALLOW_EVERYONE_IF_NO_ACLS_FOUND=true"),
    "a setting for an authorizer that is on": harmful(
        f"KAFKA_AUTHORIZER_CLASS_NAME={STANDARD_AUTHORIZER} KAFKA_ALLOW_EVERYONE_IF_NO_ACLS_FOUND=true"
    ),
    "a map of the same protocols": harmless("KAFKA_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
    "a map of other protocols": harmful("KAFKA_SECURITY_PROTOCOL_MAP=PLAINTEXT:SSL"),
    "the protocol of all listeners": harmless("KAFKA_LISTENER_SECURITY_PROTOCOL=PLAINTEXT"),
    "the protocol of one listener": harmful(f"{TLS},PLAINTEXT://:9092 KAFKA_LISTENER_SECURITY_PROTOCOL=SSL"),
    "an overridden unit": Row("KAFKA_LOG_RETENTION_HOURS=0 KAFKA_LOG_RETENTION_MINUTES=-5 KAFKA_LOG_RETENTION_MS=9"),
    "the unit that applies": Row("KAFKA_LOG_RETENTION_HOURS=1 KAFKA_LOG_RETENTION_MINUTES=0", refusals=["minutes: 0"]),
    # ---- Bitnami's empty authorizer
    "super users alone": Row("KAFKA_CFG_SUPER_USERS=User:a", refusals=["without an authorizer"]),
    # An empty setting would also let the broker ignore its stored ACLs.
    "an empty authorizer is an answer, but no setting": Row(
        f"KAFKA_CFG_SUPER_USERS=User:a KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=false {EMPTY_AUTHORIZER}",
        settings={"authorizer.class.name": None},
        warnings=["super.users has no effect", "allow.everyone"],
    ),
    "an empty authorizer overrides no file": Row(
        f"KAFKA_CFG_SUPER_USERS=User:a {EMPTY_AUTHORIZER}",
        files={"/opt/kafka/config/server.properties": f"authorizer.class.name={STANDARD_AUTHORIZER}"},
        settings={"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:a"},
    ),
    # ---- volumes
    "Bitnami's log.dir": Row(
        "KAFKA_CFG_LOG_DIR=/logs", ["/bitnami"], settings={"log.dirs": BITNAMI}, warnings=["_LOG_DIR is ignored"]
    ),
    "Bitnami's log.dir with data": Row(
        "KAFKA_CFG_LOG_DIR=/logs",
        files={"/logs/meta.properties": BY_OTTLA},
        settings={"log.dir": "/logs", "log.dirs": None},
    ),
    "ZooKeeper's time": Row("", [CONFLUENT], {META: FROM_ZOOKEEPER}, refusals=[f"^(?!.*LOG_DIRS).*{COPY_THE_TOPICS}"]),
    "ZooKeeper's time, named": Row(
        f"KAFKA_LOG_DIRS={CONFLUENT}", [CONFLUENT], {META: FROM_ZOOKEEPER}, refusals=[COPY_THE_TOPICS]
    ),
    "ZooKeeper's time, beside a volume": Row("", [CONFLUENT, OWN], {META: FROM_ZOOKEEPER}, warnings=[COPY_THE_TOPICS]),
    "Kafka's volume": Row("", [CONFLUENT], {META: COMMENTED}, refusals=["set KAFKA_LOG_DIRS"]),
    "a comment in Ottla's volume": Row(
        "", [CONFLUENT], {META: COMMENTED, f"{CONFLUENT}/.ottla-boot-id": ""}, {"log.dirs": CONFLUENT}
    ),
    "a comment in a restored volume": Row(
        "", [CONFLUENT], {META: COMMENTED, f"{CONFLUENT}/ottla-backup-state": ""}, {"log.dirs": CONFLUENT}
    ),
    "a cluster's export": Row("", [CONFLUENT], {META: BY_OTTLA}, {"log.dirs": CONFLUENT}),
}


def decide_in(root, variables, mounts):
    options = serve_parser().parse_args(["--container", OWN])
    variables = dict(item.split("=", 1) for item in variables.split())
    return decide(options, variables, dict.fromkeys(mounts, True), Files(str(root)))


def assert_match(messages, patterns):
    assert len(messages) == len(patterns), messages
    for message, pattern in zip(messages, patterns, strict=True):
        assert re.search(pattern, str(message))


@pytest.mark.parametrize("row", TABLE.values(), ids=TABLE)
def test_a_container_gets_its_settings_warnings_and_refusals(tmp_path, row):
    for name, text in row.files.items():
        (file := tmp_path / name.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    before = set(tmp_path.rglob("*"))
    decision = decide_in(tmp_path, row.variables, row.mounts)
    assert_match(decision.refusals, row.refusals)
    if not row.refusals:
        assert_match(decision.warnings, row.warnings)
        assert {name: decision.config.raw.get(name) for name in row.settings} == row.settings
    assert set(tmp_path.rglob("*")) == before


@pytest.mark.parametrize("release", RELEASES, ids=lambda folder: folder.name)
def test_the_volume_of_every_release_is_recognized_despite_a_comment(tmp_path, release):
    with tarfile.open(release / "data.tar.gz") as archive:
        wanted = [one for one in archive if re.match(r"\./clean/(meta\.|__cluster_metadata)", one.name)]
        archive.extractall(tmp_path, wanted)
    (tmp_path / "var/lib/kafka").mkdir(parents=True)
    meta = (tmp_path / "clean").rename(f"{tmp_path}{CONFLUENT}") / "meta.properties"
    meta.write_text(f"# mine\n{meta.read_text()}")
    decision = decide_in(tmp_path, "", [CONFLUENT])
    assert (decision.config.log_dirs, decision.refusals) == ((CONFLUENT,), [])
