"""Delegation tokens (KIP-48, KIP-373). The metadata log stores them; their secrets are derived, as in Kafka."""

import hmac
import logging
from collections.abc import Sequence
from copy import copy
from typing import Final

from ottla.common.clock import Clock, Timers
from ottla.common.config.values import INT64_MAX
from ottla.common.system.random_ids import random_uuid
from ottla.errors import (
    DelegationTokenAuthDisabled,
    DelegationTokenExpired,
    DelegationTokenNotFound,
    DelegationTokenOwnerMismatch,
    InvalidRequest,
    UnsupportedVersion,
)
from ottla.model import format_uuid
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.decision import Committed, Decision
from ottla.server.broker.metadata.features import METADATA_VERSION
from ottla.server.broker.metadata.records import DelegationTokenRecord, RemoveDelegationTokenRecord
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices

TOKENS_METADATA_VERSION: Final = 14
MAX_PRINCIPAL_BYTES: Final = 32_767
"""For owner and renewers together. Any user may create tokens, so their records must stay small."""

_log = logging.getLogger(__name__)


def involves(token: DelegationTokenRecord, principal: str) -> bool:
    """Return whether a principal is the token's owner, its requester or one of its renewers."""
    return principal in (token.owner, token.requester, *token.renewers)


class DelegationTokens:
    """Operations on the tokens in the metadata. Each raises the `KafkaError` for its response."""

    def __init__(self, metadata: MetadataController, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock
        self._config = metadata.settings.values
        self._secret = (self._config.text("delegation.token.secret.key") or "").encode()

    def hmac(self, token: DelegationTokenRecord) -> bytes:
        """Return the token's secret."""
        return hmac.digest(self._secret, token.token_id.encode(), "sha512")

    def all(self) -> list[DelegationTokenRecord]:
        """Return all tokens, including expired ones that have not been removed yet."""
        self._check_enabled()
        return list(self._metadata.view.delegation_tokens.values())

    def find_valid(self, token_id: str) -> DelegationTokenRecord | None:
        """Return a token if it can be used to log in."""
        token = self._metadata.view.delegation_tokens.get(token_id)
        return token if self._secret and token is not None and not self._is_expired(token) else None

    def create(
        self, owner: str, requester: str, renewers: Sequence[str], max_lifetime_ms: int
    ) -> Steps[Committed[DelegationTokenRecord]]:
        """Issue a token. A lifetime that is not positive means the configured maximum."""
        self._check_enabled()
        if self._metadata.view.features.get(METADATA_VERSION, 0) < TOKENS_METADATA_VERSION:
            raise UnsupportedVersion(f"Delegation tokens need {METADATA_VERSION} {TOKENS_METADATA_VERSION} or later.")
        if len("".join((owner, *renewers)).encode()) > MAX_PRINCIPAL_BYTES:
            raise InvalidRequest(f"The owner and renewers exceed {MAX_PRINCIPAL_BYTES} bytes.")
        now = self._clock.wall_ms()
        lifetime = _at_most(max_lifetime_ms, self._config.integer("delegation.token.max.lifetime.ms"))
        token = DelegationTokenRecord(
            owner=owner,
            requester=requester,
            renewers=list(renewers),
            issue_timestamp=now,
            max_timestamp=min(now + lifetime, INT64_MAX),
            token_id=format_uuid(random_uuid()),
        )
        token = _expiring_at(token, now + self._config.integer("delegation.token.expiry.time.ms"))
        return self._metadata.change(lambda: Decision([token], token), needs_space=True)

    def renew(self, principal: str, secret: bytes, period_ms: int) -> Steps[Committed[int]]:
        """Extend a token by at most `delegation.token.expiry.time.ms`. The result is its new expiry time."""
        period_ms = _at_most(period_ms, self._config.integer("delegation.token.expiry.time.ms"))
        return self.expire(principal, secret, period_ms)

    def expire(self, principal: str, secret: bytes, period_ms: int) -> Steps[Committed[int]]:
        """Let a token expire after a period, or remove it if that is negative. The result is its expiry time."""
        return self._metadata.change(lambda: self._decide_expiry(principal, secret, period_ms))

    def _decide_expiry(self, principal: str, secret: bytes, period_ms: int) -> Decision[int]:
        token = next((token for token in self.all() if hmac.compare_digest(self.hmac(token), secret)), None)
        if token is None:
            raise DelegationTokenNotFound
        if not involves(token, principal):
            raise DelegationTokenOwnerMismatch
        now = self._clock.wall_ms()
        if period_ms < 0:
            return Decision([RemoveDelegationTokenRecord(token_id=token.token_id)], now)
        if self._is_expired(token):
            raise DelegationTokenExpired
        token = _expiring_at(token, now + period_ms)
        return Decision([token], token.expiration_timestamp)

    def schedule_removal(self, timers: Timers, time_slices: TimeSlices) -> None:
        """Remove expired tokens every `delegation.token.expiry.check.interval.ms`."""

        def remove() -> None:
            self.schedule_removal(timers, time_slices)
            time_slices.run(
                self._metadata.change(self._decide_removal),
                lambda _: None,
                lambda error: _log.warning("cannot remove expired delegation tokens: %s", error),
            )

        interval = self._config.integer("delegation.token.expiry.check.interval.ms") / 1000
        timers.call_at(self._clock.monotonic() + interval, remove)

    def _decide_removal(self) -> Decision[None]:
        expired = [RemoveDelegationTokenRecord(token_id=one.token_id) for one in self.all() if self._is_expired(one)]
        return Decision(expired, None)

    def _is_expired(self, token: DelegationTokenRecord) -> bool:
        return token.expiration_timestamp < self._clock.wall_ms()

    def _check_enabled(self) -> None:
        if not self._secret:
            raise DelegationTokenAuthDisabled


def _at_most(requested_ms: int, maximum_ms: int) -> int:
    return min(requested_ms, maximum_ms) if requested_ms > 0 else maximum_ms


def _expiring_at(token: DelegationTokenRecord, timestamp: int) -> DelegationTokenRecord:
    changed = copy(token)
    changed.expiration_timestamp = min(timestamp, token.max_timestamp)
    return changed
