"""RenewDelegationToken: extend a delegation token's lifetime (API key 39)."""

from ottla.common.protocol.schema import Message, int16, int32, int64, octets


class RenewDelegationTokenRequest(Message, key=39, versions="1-2", flexible="2+"):
    """The token's HMAC and renewal period."""

    hmac: bytes = octets()
    renew_period_ms: int = int64()


class RenewDelegationTokenResponse(Message, key=39, versions="1-2", flexible="2+"):
    """The new expiry time."""

    error_code: int = int16()
    expiry_timestamp_ms: int = int64()
    throttle_time_ms: int = int32()
