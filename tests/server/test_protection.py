"""A broker does not start with less protection than its last run had."""

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from tests.simulation.scripted import simulated
from tests.support.process import OTTLA, command, refused, serving, started

FOR_EVER = "log.retention.hours=-1"
AUTHORIZER = (f"authorizer.class.name={STANDARD_AUTHORIZER}", "super.users=User:ANONYMOUS")


def read_only(directory, listen):
    return [*OTTLA, "serve", "--read-only", str(directory), "--listen", listen]


@pytest.mark.slow
def test_a_start_without_the_last_retention_is_refused_until_a_value_confirms_it(tmp_path):
    with started(tmp_path, FOR_EVER):
        pass
    for _ in range(2):  # a refused start does not count as the last run
        code, error = refused(command(tmp_path))
        assert (code, f"-o {FOR_EVER}" in error) == (1, True)
    with serving(read_only(tmp_path, "127.0.0.1:0")):
        pass
    for settings in (["log.retention.hours=168"], []):
        with started(tmp_path, *settings) as broker:
            assert "retention" not in broker.printed


@pytest.mark.slow
def test_a_retention_that_has_become_dynamic_has_not_vanished(tmp_path):
    with started(tmp_path, FOR_EVER) as broker, sync.Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource.broker(None): {"log.retention.ms": "-1"}})
    with started(tmp_path) as broker:
        assert "retention" not in broker.printed


@simulated()
async def test_the_last_retention_is_remembered_through_a_power_cut(world, client):
    await world.machine.stop()
    world.settings["offsets.retention.minutes"] = 100_000
    assert await world.machine.start() is None
    world.machine.cut_power()
    del world.settings["offsets.retention.minutes"]
    assert "-o offsets.retention.minutes=100000" in str(await world.machine.start())
    world.settings["offsets.retention.minutes"] = 10_080
    assert await world.machine.start() is None


@pytest.mark.slow
def test_stored_acls_need_an_authorizer_or_an_empty_setting(tmp_path):
    with started(tmp_path, *AUTHORIZER) as broker, sync.Admin(broker.address) as admin:
        admin.acls.create([Acl("User:payroll", Operation.READ, Resource.TOPIC, "salaries")])
    for arguments in (command(tmp_path), read_only(tmp_path, "0.0.0.0:0")):
        code, error = refused(arguments)
        assert (code, "the data has ACLs, which this broker would ignore" in error) == (1, True)
    unset_in_compose = {"KAFKA_CFG_AUTHORIZER_CLASS_NAME": ""}
    assert "so use KAFKA_AUTHORIZER_CLASS_NAME" in refused(command(tmp_path), unset_in_compose)[1]
    for arguments in (command(tmp_path, "authorizer.class.name="), read_only(tmp_path, "127.0.0.1:0")):
        with serving(arguments) as broker:
            assert "ACLs" not in broker.printed
