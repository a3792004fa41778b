"""The end of `ottla host init`: logging in to the running broker as its administrator."""

import json
import os
from typing import Final, NamedTuple

from ottla.cli.commands.host.machine import ADMIN_LOGIN, PROGRAM, Machine
from ottla.cli.common.output import say
from ottla.common.inputs.doubts import doubt
from ottla.common.system.addresses import format_address

_ANY_NAME: Final = ("--use-bootstrap-address", "-X", "ssl.endpoint.identification.algorithm=none")


class _Login(NamedTuple):
    """The address that the broker advertises, or else why the login has failed."""

    advertised: str | None
    failure: str = ""


def confirm_login(machine: Machine, name: str, port: int) -> None:
    """Restart a broker that still advertises an earlier name, and then log in as clients will.

    A failure is only a doubt, because the name may not lead to this host yet, or not from here.
    """
    address = format_address(name, port)
    earlier = _log_in(machine, "-b", f"localhost:{port}", *_ANY_NAME).advertised
    if earlier not in (None, address):
        say(f"restarting the broker, which still advertises {earlier}")
        machine.run("systemctl", "restart", "ottla")
    login = _log_in(machine, "--use-bootstrap-address")
    if login.advertised == address:
        say(f"the broker runs at {address}, where admin has logged in")
    elif login.advertised is not None:
        doubt(f"the broker advertises {login.advertised} instead of {address}; check `systemctl cat ottla`")
    else:
        doubt(
            f"the broker has started, but admin cannot log in at {address}: {login.failure}. "
            "If the name is mistyped, repeat this command with the right one"
        )


def _log_in(machine: Machine, *options: str) -> _Login:
    """Describe the cluster with the administrator's file alone, whichever cluster the operator's shell selects."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
    command = (str(machine.path(PROGRAM)), "cluster", "--json", "--config", str(machine.path(ADMIN_LOGIN)), *options)
    done = machine.attempt(*command, environment=environment)
    if done.returncode or not done.stdout:
        return _Login(None, " ".join(os.fsdecode(done.stderr).removeprefix("ottla:").split()))
    broker = json.loads(done.stdout)["brokers"][0]
    return _Login(format_address(broker["host"], broker["port"]))
