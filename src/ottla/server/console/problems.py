"""Explain failures to the visitor."""

from typing import Final, NamedTuple

from ottla import errors
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.common.inputs.doubts import Doubt, Refusal
from ottla.common.inputs.times import InvalidTime
from ottla.common.protocol.primitives import EncodeError
from ottla.toolkit.manage.offset_reset import ResetRefused
from ottla.toolkit.search.errors import SearchError


class Rejected(Exception):
    """The console itself rejects a request."""

    def __init__(self, text: str, status: int = 400) -> None:
        super().__init__(text)
        self.status = status


EXPECTED: Final = (
    errors.KafkaError,
    RegistryError,
    Rejected,
    SearchError,
    ResetRefused,
    Refusal,
    InvalidTime,
    EncodeError,
    TimeoutError,
)
_MISSING: Final = (errors.UnknownTopicOrPartition, errors.GroupIdNotFound, errors.TransactionalIdNotFound)
_TITLES: Final = {403: "Not allowed", 404: "Not found", 409: "Not done", 410: "No longer available"}


class PageProblem(NamedTuple):
    """A failure as shown on a page."""

    status: int
    title: str
    detail: str
    advice: str = ""
    is_doubt: bool = False


def explain(error: Exception, *, are_brokers_reachable: bool = False) -> PageProblem:
    """Describe one of the `EXPECTED` errors. `are_brokers_reachable` if all have just sent their health reports."""
    if isinstance(error, TimeoutError):
        return PageProblem(
            503, "The cluster is not responding", "The request timed out; a change may still take effect."
        )
    if isinstance(error, Doubt) or isinstance(error.__cause__, Doubt):
        return PageProblem(400, "Likely mistake", str(error), is_doubt=True)
    if isinstance(error, RegistryError):
        return _explain_registry(error)
    if not isinstance(error, errors.KafkaError):
        status = error.status if isinstance(error, Rejected) else 400
        return PageProblem(status, _TITLES.get(status, "Invalid request"), str(error))
    if isinstance(error, errors.NetworkException):
        if are_brokers_reachable:
            advice = "The brokers respond, but cannot serve this request. In a cluster, check the database."
        else:
            advice = "Check that a broker is running and that its advertised address is reachable."
        return PageProblem(503, "Cannot reach the cluster", str(error), advice)
    detail = f"{error} [{error.name}]"
    if error.name.endswith("AUTHORIZATION_FAILED"):
        return PageProblem(403, "No access", detail, "Ask an administrator for an ACL that allows this.")
    if isinstance(error, errors.SaslAuthenticationFailed):
        return PageProblem(403, "Login failed", str(error))
    if isinstance(error, errors.UnsupportedVersion):
        return PageProblem(400, "Not supported by this cluster", detail)
    if isinstance(error, _MISSING):
        return PageProblem(404, _TITLES[404], detail, "It may have been deleted.")
    return PageProblem(503 if error.retriable else 400, "The cluster rejected the request", detail)


def _explain_registry(error: RegistryError) -> PageProblem:
    if isinstance(error, RegistryUnavailable):
        return PageProblem(
            503, "Cannot reach the schema registry", str(error), "Check that it is running at this address."
        )
    if error.status in (401, 403):
        return PageProblem(403, "No access", str(error), "Ask an administrator for access to the schema registry.")
    if error.is_not_found:
        return PageProblem(404, _TITLES[404], str(error), "It may have been deleted.")
    return PageProblem(400, "The schema registry rejected the request", str(error))
