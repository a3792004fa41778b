"""A principal as brokers forward it to controllers. It is prefixed with its version."""

from __future__ import annotations

from ottla.protocol.schema import Message, boolean, string


class DefaultPrincipalData(Message, versions="0", flexible="0+"):
    """Type and name of a principal, and whether it authenticated with a delegation token."""

    type: str = string()
    name: str = string()
    token_authenticated: bool = boolean()
