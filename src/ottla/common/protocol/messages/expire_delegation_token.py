"""ExpireDelegationToken: expire a delegation token early (API key 40)."""

from ottla.common.protocol.schema import Message, int16, int32, int64, octets


class ExpireDelegationTokenRequest(Message, key=40, versions="1-2", flexible="2+"):
    """The token's HMAC and expiry period; a negative period means at once."""

    hmac: bytes = octets()
    expiry_time_period_ms: int = int64()


class ExpireDelegationTokenResponse(Message, key=40, versions="1-2", flexible="2+"):
    """The new expiry time."""

    error_code: int = int16()
    expiry_timestamp_ms: int = int64()
    throttle_time_ms: int = int32()
