"""Settings and shortcuts for tests with an authorizer."""

from ottla.acls import ANONYMOUS, Acl, AclFilter, Operation, Resource
from ottla.broker.runtime.time_slices import run_to_completion
from ottla.config.broker_config import STANDARD_AUTHORIZER

AUTHORIZER = {"authorizer.class.name": STANDARD_AUTHORIZER}
AS_SUPER_USER = AUTHORIZER | {"super.users": ANONYMOUS}


def grant(broker, operation, topic):
    acl = Acl(ANONYMOUS, Operation[operation], Resource.TOPIC, topic)
    assert run_to_completion(broker.administration.create_acls([acl])).result == [None]


def revoke(broker, operation="ANY"):
    run_to_completion(broker.administration.delete_acls([AclFilter(operation=Operation[operation])]))
