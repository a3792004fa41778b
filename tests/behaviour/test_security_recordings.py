"""Every recorded conversation with a secured Kafka 4.4 holds, with that broker's settings.

`python -m tests.behaviour.test_security_recordings AREA [NAME_PART]` prints the differences.
"""

import asyncio
import re
import sys
from functools import partial

import pytest

from ottla.common.config.properties import parse_properties
from tests.behaviour.moved_time import MovedTimeLoop
from tests.behaviour.recordings import recorded_server
from tests.behaviour.replayer import replay_all
from tests.behaviour.scenario import areas, load_area
from tests.behaviour.secure_replayer import SECURITY, SecureRun

pytestmark = pytest.mark.slow

CREATION_RACE = re.compile(r"authorization/authz-metadata-missing-v\d+-describe-and-(cluster-)?create")
"""These recorded that Kafka had not finished auto-creating a topic by the next request. Ottla has."""
DELETED_USER = re.compile(r"scram/scram-login-scram-sha-\d+-after-delete")
"""These recorded that Kafka keeps serving the connection of a deleted user. Ottla closes it."""


def recorded_settings(area):
    text = (SECURITY / "server.properties").read_text().replace("=certificates/", f"={SECURITY}/certificates/")
    settings = parse_properties(re.sub(r"(?<!CONTROLLER)(://127\.0\.0\.1):\d+", r"\1:0", text))
    return settings | {"allow.everyone.if.no.acl.found": str(area == "allow-everyone").lower()}


def differences(area, name_part=""):
    async def replay():
        scenarios = [scenario for scenario in load_area(area, SECURITY) if name_part in scenario.name]
        async with recorded_server(recorded_settings(area)) as server:
            ports = {listener.name: listener.port for listener in server.listeners}
            return await replay_all(scenarios, "127.0.0.1", ports["PLAINTEXT"], new_run=partial(SecureRun, ports))

    with asyncio.Runner(loop_factory=MovedTimeLoop) as runner:
        return {f"{area}/{one.scenario.name}": one.difference for one in runner.run(replay()) if one.difference}


@pytest.mark.parametrize("area", areas(SECURITY))
def test_conversations_hold(area):
    found = differences(area)
    early = [found.pop(name).partition(" /")[2] for name in list(found) if CREATION_RACE.fullmatch(name)]
    assert early == ["topics/0/errorCode: expected 3, got 0"] * (5 if area == "authorization" else 0)
    closed = [found.pop(name).rpartition(", got ")[2] for name in list(found) if DELETED_USER.fullmatch(name)]
    assert closed == ['"closed"'] * (2 if area == "scram" else 0)
    assert found == {}


if __name__ == "__main__":
    for name, text in differences(*sys.argv[1:]).items():
        print(f"{name}: {text}")
