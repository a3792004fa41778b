"""Calls of a tool to a schema registry: how they fail, and how a user names a version."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus

from ottla.client.registry.client import RegistryClient
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.common.schemas.model import InvalidSchema, InvalidValue
from ottla.toolkit.errors import Refused, Unreachable


@asynccontextmanager
async def using(registry: RegistryClient) -> AsyncIterator[None]:
    """Reuse connections during a block, and turn the registry's errors into `Refused`."""
    try:
        async with registry:
            yield
    except RegistryUnavailable as error:
        raise registry_outage(error) from None
    except RegistryError as error:
        hint = "; use -X basic.auth.user.info=USER:PASSWORD, or -X basic.auth.credentials.source=SASL_INHERIT"
        lacks_login = error.status == HTTPStatus.UNAUTHORIZED and "requires credentials" in str(error)
        raise Refused(" ".join(str(error).split()).rstrip(".") + hint * lacks_login) from None
    except (InvalidSchema, InvalidValue) as error:
        raise Refused(str(error)) from None


def registry_outage(error: RegistryUnavailable) -> Refused:
    """Return `Unreachable`, so that a script tries again, unless the registry has a fault."""
    if error.status != HTTPStatus.INTERNAL_SERVER_ERROR:
        return Unreachable(f"{error}. Is a registry running? Set its address with --registry URL")
    # A registry without its cluster also responds with status 500, but with a longer code, such as 50001.
    return Refused(str(error)) if error.code == HTTPStatus.INTERNAL_SERVER_ERROR else Unreachable(str(error))


def split_version(text: str) -> tuple[str, int | None]:
    """Split SUBJECT[:VERSION]. `latest` is the same as no version."""
    found = re.fullmatch(r"(.+):([0-9]{1,10}|latest)", text)
    return (text, None) if found is None else (found[1], None if found[2] == "latest" else int(found[2]))
