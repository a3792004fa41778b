"""Validate OAUTHBEARER tokens: signed ones against a JWKS (KIP-768), or Kafka's unsigned development tokens.

PyJWT checks signature, issuer and audience. Times are checked here because PyJWT cannot use the broker's clock.
"""

from collections.abc import Mapping
from typing import Any, Final

import jwt

from ottla.common.clock import Clock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.security.sasl.exchange import Identity
from ottla.common.security.sasl.jwks import SigningKeys
from ottla.common.security.sasl.oauthbearer import InvalidToken
from ottla.common.security.tls.contexts import client_context

ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric only: with HMAC, anyone could sign with the published key."""
MAX_TIMESTAMP_SECONDS: Final = 10**15
MAX_SUBJECT_LENGTH: Final = 4096

_CURVES: Final = {"ES256": "P-256", "ES384": "P-384", "ES512": "P-521"}
_TOKEN_ERRORS: Final = (jwt.PyJWTError, ValueError, TypeError, RecursionError)


class SignedTokenValidator:
    """The equivalent of Kafka's OAuthBearerValidatorCallbackHandler."""

    def __init__(self, config: BrokerConfig, jaas_options: Mapping[str, str], clock: Clock) -> None:
        """Fetch the signing keys, using any `ssl.*` JAAS options for HTTPS. Raises `ConfigError`."""
        self._clock = clock
        self._issuer = config.text("sasl.oauthbearer.expected.issuer") or None
        self._audience = config.items("sasl.oauthbearer.expected.audience")
        self._subject_claim = config.text("sasl.oauthbearer.sub.claim.name") or "sub"
        self._skew_ms = config.integer("sasl.oauthbearer.clock.skew.seconds") * 1000
        for claim, is_decided in (
            ("issuer", self._issuer or config.boolean("sasl.oauthbearer.allow.unverified.issuer")),
            ("audience", self._audience or config.boolean("sasl.oauthbearer.allow.unverified.audience")),
        ):
            if not is_decided:
                raise ConfigError(
                    f"sasl.oauthbearer.expected.{claim}: required for signed tokens; "
                    f"to accept any {claim}, set sasl.oauthbearer.allow.unverified.{claim}=true"
                )
        self.keys = SigningKeys(config, clock, client_context(jaas_options))

    def __call__(self, token: str) -> Identity:
        try:
            claims = self._verified_claims(token)
        except _TOKEN_ERRORS as error:
            raise InvalidToken(type(error).__name__) from None  # its message can quote the token
        if isinstance(subject := claims.get(self._subject_claim), str):  # Kafka trims it, so denials must match that
            claims = {**claims, self._subject_claim: subject.strip(" ")}
        return _identity(claims, self._subject_claim, self._clock.wall_ms(), self._skew_ms)

    def _verified_claims(self, token: str) -> Mapping[str, Any]:
        header = jwt.get_unverified_header(token)
        algorithm = header.get("alg")
        if algorithm not in ALGORITHMS:
            raise InvalidToken("it is not signed with a public-key algorithm")
        if "crit" in header:
            raise InvalidToken("it requires an unsupported extension")
        for key in self.keys.find(header.get("kid")):
            if key.get("alg", algorithm) != algorithm or (
                algorithm in _CURVES and key.get("crv") != _CURVES[algorithm]
            ):
                continue
            try:
                return jwt.decode(
                    token,
                    jwt.PyJWK(key, algorithm),
                    algorithms=[algorithm],
                    issuer=self._issuer,
                    audience=self._audience,
                    options={
                        "verify_aud": bool(self._audience),
                        "verify_exp": False,
                        "verify_iat": False,
                        "verify_nbf": False,
                    },
                )
            except jwt.InvalidSignatureError, jwt.InvalidKeyError:
                continue
        raise InvalidToken("no key in the JWKS verifies its signature")


class UnsignedTokenValidator:
    """The equivalent of Kafka's default validator, which believes any well-formed token."""

    def __init__(self, jaas_options: Mapping[str, str], clock: Clock) -> None:
        self._clock = clock
        self._subject_claim = jaas_options.get("unsecuredValidatorPrincipalClaimName", "").strip() or "sub"
        self._scope_claim = jaas_options.get("unsecuredValidatorScopeClaimName", "").strip() or "scope"
        self._required_scopes = jaas_options.get("unsecuredValidatorRequiredScope", "").split()
        skew = jaas_options.get("unsecuredValidatorAllowableClockSkewMs", "").strip() or "0"
        if not skew.isdecimal():
            raise ConfigError("sasl.jaas.config: unsecuredValidatorAllowableClockSkewMs must be a non-negative integer")
        self._skew_ms = int(skew)

    def __call__(self, token: str) -> Identity:
        try:
            algorithm = jwt.get_unverified_header(token).get("alg")
            claims = jwt.decode(token, options={"verify_signature": False})
        except _TOKEN_ERRORS as error:
            raise InvalidToken(type(error).__name__) from None
        if algorithm != "none" or not token.endswith("."):
            raise InvalidToken("it is signed, but sasl.oauthbearer.jwks.endpoint.url is not set")
        identity = _identity(claims, self._subject_claim, self._clock.wall_ms(), self._skew_ms)
        scope = claims.get(self._scope_claim)
        scopes = scope if isinstance(scope, list) else [scope]
        if any(required not in scopes for required in self._required_scopes):
            raise InvalidToken("it lacks a required scope", "insufficient_scope")
        return identity


def _identity(claims: Mapping[str, Any], subject_claim: str, now_ms: int, skew_ms: int) -> Identity:
    subject = claims.get(subject_claim)
    if not (isinstance(subject, str) and 0 < len(subject.strip()) <= MAX_SUBJECT_LENGTH and subject.isprintable()):
        raise InvalidToken(f"its {subject_claim} claim is missing or invalid")
    if any(_time_ms(claims, name) > now_ms + skew_ms for name in ("iat", "nbf") if name in claims):
        raise InvalidToken("it is not valid yet")
    expires_at_ms = _time_ms(claims, "exp")
    if expires_at_ms <= now_ms:
        expires_at_ms += skew_ms
    if expires_at_ms <= now_ms:
        raise InvalidToken("it has expired")
    return Identity(f"User:{subject}", expires_at_ms)


def _time_ms(claims: Mapping[str, Any], name: str) -> int:
    seconds = claims.get(name)
    if not isinstance(seconds, int | float) or not 0 <= seconds < MAX_TIMESTAMP_SECONDS:
        raise InvalidToken(f"its {name} claim is missing or invalid")
    return int(seconds * 1000)
