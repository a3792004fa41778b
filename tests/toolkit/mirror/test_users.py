"""The mirror's own permissions and unit, and the users that a standby lacks."""

import json
import re
import shlex

import pytest

from ottla.acls import ANONYMOUS, CLUSTER_NAME, Acl, Operation, Resource
from ottla.client import sync
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigSource
from ottla.testing import EmbeddedBroker
from tests.cli.json_shapes import misfit
from tests.support.acls import AS_SUPER_USER, AUTHORIZER
from tests.support.pages import ROOT
from tests.toolkit.mirror.harness import Pair, values
from tools.reference.json_shapes import SHAPES

pytestmark = pytest.mark.slow

OPEN = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}


def add_users(broker, *names):
    with sync.Admin(broker.address) as admin:
        for name in names:
            admin.users.set_password(name, "secret")


def add_acls(broker, *acls):
    with sync.Admin(broker.address) as admin:
        assert not any(admin.create_acls(acls).values())


def test_the_units_command_works_with_the_granted_permissions(ottla, tmp_path):
    command = re.search(r"ExecStart=\S+ (.*) \$MIRROR_OPTIONS", (ROOT / "contrib/ottla-mirror.service").read_text())[1]
    words = [word.replace("/etc/ottla", str(tmp_path)) for word in shlex.split(command)]
    options = words[2:]
    with EmbeddedBroker(AUTHORIZER, secure=True) as source, EmbeddedBroker(AUTHORIZER, secure=True) as target:

        def log_in(login):
            for role, broker in [("source", source), ("target", target)]:
                lines = [f"{name}={value}\n" for name, value in (broker.client_config() | login).items()]
                (tmp_path / f"mirror-{role}.properties").write_text("".join(lines))

        source.produce("orders", "a")
        log_in({})
        (tmp_path / "password").write_text("secret")
        for file in options[1::2]:
            assert ottla("users", "set", "mirror", "--password-file", str(tmp_path / "password"), "-F", file).code == 0
        granted = ottla("mirror", "grant", "mirror", *options, "--json")
        assert (granted.code, granted.err) == (0, "")
        assert misfit(SHAPES["mirror grant"], json.loads(granted.out)) is None

        log_in({"sasl.username": "mirror", "sasl.password": "secret"})
        assert ottla("mirror", "grant", "mirror", *options, "--only", "source").code == 1
        assert ottla(*words, "--until", "end").code == 0
        assert ottla("mirror", "promote", *options, "--quiet-seconds", "0").code == 0
        assert values(target) == [b"a"]


def test_no_grant_opens_a_cluster_to_everyone_or_locks_everyone_out(ottla):
    with EmbeddedBroker(OPEN) as target, sync.Admin(target.address) as admin:
        codes = [ottla("mirror", "grant", one, "--only", "target", "-b", target.address).code for one in ("*", "", "m")]
        assert (codes, admin.describe_acls()) == ([2, 2, 1], [])


def test_a_grant_needs_force_if_the_broker_hides_whether_it_allows_everyone(ottla, monkeypatch):
    async def describe_as_kafka_does(_, resources, names):
        entry = ConfigEntry(names[0], None, ConfigSource.FILE, is_read_only=True, is_sensitive=True, synonyms=())
        return {resources[0]: {entry.name: entry}}

    monkeypatch.setattr(Admin, "describe_configs", describe_as_kafka_does)
    with EmbeddedBroker(AS_SUPER_USER) as source, sync.Admin(source.address) as admin:
        words = ("mirror", "grant", "mirror", "--only", "source", "--source", source.address)
        assert (ottla(*words).code, admin.describe_acls()) == (1, [])
        assert ottla(*words, "--force").code == 0
        assert admin.describe_acls()


def test_status_and_promote_name_the_missing_users(orders):
    add_users(orders.source, "ann", "bob", "eve")
    add_users(orders.target, "bob")
    orders.copy()
    for result in (orders.ottla("mirror", "status", "-b", orders.target.address, "--strict"), orders.promote()):
        assert result.code == 0
        assert "lacks the source's SCRAM users ann, eve;" in result.err


def test_without_the_source_the_acls_name_its_users(ottla):
    with EmbeddedBroker(AS_SUPER_USER) as source, EmbeddedBroker(AS_SUPER_USER) as target:
        source.produce("orders", "a")
        add_acls(source, *(Acl(f"User:{one}", Operation.READ, Resource.TOPIC, "orders") for one in ("ann", "bob", "*")))
        add_users(target, "bob")
        pair = Pair(source, target, ottla)
        pair.copy()
        source.stop()
        assert "no password for ann;" in pair.promote("--force", "--source-property", "default.api.timeout.ms=1").err


def test_users_that_cannot_be_listed_fail_nothing(ottla):
    with EmbeddedBroker(OPEN) as source, EmbeddedBroker() as target:
        source.produce("orders", "a")
        add_users(source, "ann")
        add_acls(source, Acl(ANONYMOUS, Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, CLUSTER_NAME))
        pair = Pair(source, target, ottla)
        options = ("--skip", "acls", "--skip", "groups")
        pair.copy(*options)
        assert ottla("mirror", "status", "-b", target.address, *options).code == 0
        assert "SCRAM" not in pair.promote(*options).err
