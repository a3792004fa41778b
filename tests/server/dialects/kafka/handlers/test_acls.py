"""CreateAcls and DeleteAcls report success only for what is stored."""

import pytest

from ottla.acls import ANONYMOUS, Operation, Pattern, Permission, Resource
from ottla.common.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla.common.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from ottla.errors import KafkaStorageError, PolicyViolation
from ottla.server.broker.metadata.alter_acls import MAX_ACLS_PER_REQUEST
from ottla.server.dialects.kafka.handlers import acls
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.acls import AS_SUPER_USER, grant
from tests.support.turns import finish

CREATION = AclCreation(
    resource_type=Resource.TOPIC,
    resource_name="t",
    resource_pattern_type=Pattern.LITERAL,
    principal=ANONYMOUS,
    host="*",
    operation=Operation.READ,
    permission_type=Permission.ALLOW,
)


@pytest.fixture
def harness(tmp_path):
    return HandlerHarness(tmp_path, **AS_SUPER_USER)


def on_failing_disk(harness, handle, request):
    def fail_flush():
        harness.store.tickets[-1].settle(KafkaStorageError())

    return finish(handle(request, harness.context(3)), fail_flush)[0]


def test_a_creation_whose_flush_fails_gets_an_error(harness):
    response = on_failing_disk(harness, acls.create, CreateAclsRequest(creations=[CREATION]))
    assert [result.error_code for result in response.results] == [KafkaStorageError.code]


def test_a_deletion_whose_flush_fails_gets_an_error(harness):
    """The permission would return with the next start."""
    grant(harness.broker, "READ", "t")
    selection = DeleteAclsFilter(
        resource_type_filter=Resource.TOPIC,
        resource_name_filter="t",
        pattern_type_filter=Pattern.LITERAL,
        principal_filter=ANONYMOUS,
        host_filter="*",
        operation=Operation.READ,
        permission_type=Permission.ALLOW,
    )
    response = on_failing_disk(harness, acls.delete, DeleteAclsRequest(filters=[selection]))
    assert [result.error_code for result in response.filter_results] == [KafkaStorageError.code]


def test_a_request_with_too_many_acls_creates_none(harness):
    request = CreateAclsRequest(creations=[CREATION] * (MAX_ACLS_PER_REQUEST + 1))
    response = harness.begin(acls.create(request, harness.context(3)))
    assert {result.error_code for result in response.results} == {PolicyViolation.code}
    assert list(harness.broker.image.access_rules.acls()) == []
