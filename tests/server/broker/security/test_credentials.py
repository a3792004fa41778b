"""Which SCRAM users and delegation tokens can log in, and who may change a token."""

from base64 import b64encode
from hashlib import pbkdf2_hmac

import pytest

from ottla.common.config.values import ConfigError
from ottla.common.security.sasl.exchange import Identity
from ottla.errors import DelegationTokenExpired, DelegationTokenNotFound, DelegationTokenOwnerMismatch
from ottla.server.broker.metadata.alter_scram_users import CredentialDeletion, decide_alter_scram_users
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.broker.security.credentials import MetadataCredentials, create_initial_users
from ottla.server.broker.security.delegation_tokens import DelegationTokens
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.broker.metadata.harness import start

OWNER, REQUESTER, RENEWER = "User:owner", "User:requester", "User:renewer"
LIMITS = {"delegation_token_expiry_time_ms": "10000", "delegation_token_max_lifetime_ms": "25000"}


class Issued:
    """One token, which lasts 10 s and can be renewed for 25 s in all."""

    def __init__(self, max_lifetime_ms=-1, *, key="key"):
        self.clock, self.metadata = ManualClock(START_WALL_MS), start(delegation_token_secret_key=key, **LIMITS)
        self.tokens = DelegationTokens(self.metadata, self.clock)
        self.credentials = MetadataCredentials(self.metadata, self.clock)
        self.token = self.create(max_lifetime_ms)
        self.secret = self.tokens.hmac(self.token)

    def create(self, max_lifetime_ms=-1):
        return run_to_completion(self.tokens.create(OWNER, REQUESTER, [RENEWER], max_lifetime_ms)).result

    def login(self):
        return self.credentials.token(self.token.token_id)

    def renew(self, principal=OWNER, period_ms=-1):
        return run_to_completion(self.tokens.renew(principal, self.secret, period_ms)).result - START_WALL_MS

    def revoke(self, principal=OWNER, secret=None):
        run_to_completion(self.tokens.expire(principal, self.secret if secret is None else secret, -1))


def test_a_token_logs_in_as_its_owner_until_it_expires():
    issued = Issued()
    issued.clock.advance(10)
    identity = Identity(OWNER, START_WALL_MS + 10_000, is_delegation_token=True)
    assert issued.login() == (identity, b64encode(issued.secret).decode())
    issued.clock.set_wall_ms(START_WALL_MS + 10_001)
    assert issued.login() is None
    with pytest.raises(DelegationTokenExpired):
        issued.renew()


@pytest.mark.parametrize("max_lifetime_ms", [-1, 10**9])
def test_renewals_keep_to_the_brokers_limits(max_lifetime_ms):
    issued = Issued(max_lifetime_ms)
    for expiry_ms in (18_000, 25_000, 25_000):
        issued.clock.advance(8)
        assert issued.renew(period_ms=10**9) == expiry_ms


@pytest.mark.parametrize("principal", [OWNER, REQUESTER, RENEWER])
def test_revoking_a_token_needs_its_secret_and_a_part_in_it(principal):
    issued = Issued()
    for change in (issued.renew, issued.revoke):
        with pytest.raises(DelegationTokenOwnerMismatch):
            change("User:own")
    for wrong in (b"", issued.secret[:-1]):
        with pytest.raises(DelegationTokenNotFound):
            issued.revoke(principal, wrong)
    assert issued.login() is not None
    issued.revoke(principal)
    assert issued.login() is None


def test_a_secret_depends_on_the_token_and_on_the_brokers_key():
    issued = Issued()
    assert len({issued.secret, issued.tokens.hmac(issued.create()), Issued(key="other").tokens.hmac(issued.token)}) == 3


def test_a_stored_token_is_invalid_without_a_key():
    """Anyone could compute its secret."""
    issued, metadata = Issued(), start()
    run_to_completion(metadata.change(lambda: Decision([issued.token], None)))
    assert MetadataCredentials(metadata, issued.clock).token(issued.token.token_id) is None


def test_a_deleted_credential_is_gone_at_once_and_initial_users_do_not_restore_it():
    metadata, text = start(), "SCRAM-SHA-256=[name=ann,password=a],SCRAM-SHA-512=[name=bob,password=b]"
    credentials = MetadataCredentials(metadata, ManualClock())

    def known():
        logins = [(bits, name) for bits in (256, 512) for name in ("ann", "bob")]
        return [(bits, name) for bits, name in logins if credentials.user(f"SCRAM-SHA-{bits}", name)]

    run_to_completion(create_initial_users(metadata, text))
    assert known() == [(256, "ann"), (512, "bob")]
    records, _ = decide_alter_scram_users(metadata.view, [CredentialDeletion("ann", 1)])
    run_to_completion(metadata.change(lambda: Decision(records, None)))
    assert known() == [(512, "bob")]
    run_to_completion(create_initial_users(metadata, text))
    assert known() == [(512, "bob")]


def test_an_initial_user_can_be_given_a_salted_password_instead_of_the_password():
    salted = b64encode(pbkdf2_hmac("sha256", b"secret", b"salt", 4096)).decode()
    common = f"name=ann,salt={b64encode(b'salt').decode()},iterations=4096"
    stored = []
    for secret in ("password=secret", f"saltedpassword={salted}"):
        metadata = start()
        run_to_completion(create_initial_users(metadata, f"SCRAM-SHA-256=[{common},{secret}]"))
        stored.append(MetadataCredentials(metadata, ManualClock()).user("SCRAM-SHA-256", "ann"))
    assert stored[0] is not None
    assert stored[0] == stored[1]


def test_no_initial_user_is_created_if_one_of_them_is_invalid():
    """Initial users are created only while there is no user, so the corrected setting would have no effect."""
    metadata, text = start(), "SCRAM-SHA-256=[name=ann,password=a],SCRAM-SHA-256=[name=bob,password=b,iterations=1]"
    with pytest.raises(ConfigError, match="iterations"):
        run_to_completion(create_initial_users(metadata, text))
    assert MetadataCredentials(metadata, ManualClock()).user("SCRAM-SHA-256", "ann") is None
