"""The one use of `kafka-configs` that init services need: to create a SCRAM user, or to change its password."""

import re
from collections.abc import Sequence
from typing import Final, NoReturn

from ottla.cli.common.output import DONE, InvalidCommandLine, print_line, run
from ottla.cli.kafka_scripts.connection import CONNECTION_OPTIONS, connected
from ottla.cli.kafka_scripts.options import Options, UnknownOption, Unsupported
from ottla.client.admin.users import ScramMechanism
from ottla.common.config.unexpanded import check_expanded
from ottla.common.security.sasl.scram import MIN_ITERATIONS

_WITH_VALUE: Final = (*CONNECTION_OPTIONS, "entity-type", "entity-name", "user", "add-config")
_INSTEAD: Final = "configs, ottla users or ottla quotas"
_MECHANISMS: Final = {"SCRAM-SHA-256": ScramMechanism.SHA_256, "SCRAM-SHA-512": ScramMechanism.SHA_512}
_COMMA_OUTSIDE_BRACKETS: Final = r",(?=[^\]]*(?:\[|$))"
_CREDENTIAL: Final = r"\[?(?:iterations=(?P<iterations>[0-9]{1,9}),)?password=(?P<password>[^\[\]]+)\]?"


def main(words: Sequence[str]) -> NoReturn:
    """Run one command line."""
    run(_set_passwords(words))


async def _set_passwords(words: Sequence[str]) -> int:
    try:
        options = Options(words, _WITH_VALUE, ("alter", "force"))
    except UnknownOption as error:
        raise Unsupported(f"kafka-configs --{error.name}", _INSTEAD) from None
    user, text = _read_user(options), options.text("add-config")
    if user is None or text is None or "alter" not in options:
        raise Unsupported("this use of kafka-configs", _INSTEAD)
    credentials = list(map(_parse_credential, re.split(_COMMA_OUTSIDE_BRACKETS, text)))
    async with connected(options) as admin:
        for password, mechanism, iterations in credentials:
            await admin.users.set_scram_password(user, password, mechanism, iterations)
    print_line(f"Completed updating config for user {user}.")
    return DONE


def _read_user(options: Options) -> str | None:
    if "entity-type" not in options:
        return options.text("user")
    is_one_user = options.texts("entity-type") == ["users"] and "user" not in options
    return options.text("entity-name") if is_one_user else None


def _parse_credential(text: str) -> tuple[str, ScramMechanism, int]:
    """Return the password, its mechanism and its iterations. Errors do not quote the text, which has the password."""
    name, _, value = text.partition("=")
    if name.strip() not in _MECHANISMS:
        raise Unsupported("a setting other than SCRAM-SHA-256 and SCRAM-SHA-512", _INSTEAD)
    credential = re.fullmatch(_CREDENTIAL, value.strip())
    if credential is None:
        raise InvalidCommandLine(f"expected {name.strip()}=[iterations=8192,password=SECRET], or only the password")
    password = credential["password"].strip()
    check_expanded("the password", password)
    return password, _MECHANISMS[name.strip()], int(credential["iterations"] or MIN_ITERATIONS)
