"""The password that a Jafka client needs to delete a topic."""

import pytest

from ottla.server.dialects.jafka.password import password_check
from tests.server.dialects.jafka.harness import SETTINGS, exchange, frame, text16
from tests.support.wire import on_broker

MD5, CRC32 = "77be29f6d71ec4e310766ddf881ae6a0", "1725717671"
"""The digests of the password `jafka`."""


@pytest.mark.parametrize("configured", ["plain:jafka", f"md5:{MD5}", f"md5:{MD5.upper()}", f"crc32:{CRC32}"])
def test_only_the_password_is_accepted_and_not_its_digest(configured):
    offered = ["jafka", "Jafka", "jafk", "", "jäfka", MD5, CRC32, configured]
    assert list(filter(password_check(configured), offered)) == ["jafka"]


@pytest.mark.parametrize("configured", ["jafka", "plain", "sha1:jafka"])
def test_a_password_of_an_unknown_form_is_refused(configured):
    with pytest.raises(ValueError, match="expected plain:"):
        password_check(configured)


@on_broker(SETTINGS | {"ottla.jafka.password": f"md5:{MD5}"})
async def test_a_topic_is_deleted_only_with_the_password(broker):
    await broker.create("t")
    for password, is_kept in ((MD5, True), ("jafka", False)):
        await exchange(broker.running, frame(6, text16("t") + text16(password)))
        assert (broker.running.broker.find_topic("t") is not None) == is_kept
