"""Settings and shortcuts for tests with an authorizer."""

from itertools import product

from ottla.acls import ANONYMOUS, CLUSTER_NAME, OPERATIONS, Acl, AclFilter, Operation, Permission, Resource
from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from ottla.server.broker.metadata.alter_scram_users import CredentialDeletion
from ottla.server.broker.runtime.time_slices import run_to_completion

AUTHORIZER = {"authorizer.class.name": STANDARD_AUTHORIZER}
AS_SUPER_USER = AUTHORIZER | {"super.users": ANONYMOUS}


def grant(broker, operation, topic):
    acl = Acl(ANONYMOUS, Operation[operation], Resource.TOPIC, topic)
    assert run_to_completion(broker.administration.create_acls([acl])).result == [None]


def revoke(broker, operation="ANY"):
    run_to_completion(broker.administration.delete_acls([AclFilter(operation=Operation[operation])]))


def replace_acls(broker, acls):
    revoke(broker)
    assert not any(run_to_completion(broker.administration.create_acls(acls)).result)


def delete_user(broker, name):
    deletions = [CredentialDeletion(name, mechanism) for mechanism in broker.image.scram_users.of(name)]
    for deletion in deletions:  # one request may name a user only once
        run_to_completion(broker.administration.alter_scram_users([deletion]))
    assert deletions and not broker.image.scram_users.of(name)


def stored(broker):
    """Return what changes with any change of the metadata or of a topic's first partition, even an internal one."""
    logs = {topic.name: broker.partition(topic.name, 0).offsets() for topic in broker.image.topics()}
    return broker.administration.quorum.high_watermark, logs


class Needs:
    """The permissions that a request needs, written as "READ group, CREATE topic | CREATE cluster".

    A comma means "and", and a bar "or". `names` has the name of the resource of each type; `READ topic:x` overrides it.
    """

    def __init__(self, text, principal, names):
        self._principal, self._names = principal, {Resource.CLUSTER: CLUSTER_NAME, **names}
        self.choices = [[self._acl(one) for one in need.split("|")] for need in text.split(",") if need]

    def _acl(self, text):
        operation, target = text.split()
        kind, _, name = target.partition(":")
        resource = Resource[kind.upper()]
        return Acl(self._principal, Operation[operation], resource, name or self._names[resource])

    def sufficient(self):
        """Return each smallest list of ACLs under which the request must pass."""
        return [list(acls) for acls in product(*self.choices)]

    def insufficient(self):
        """Return, for each need, ACLs that allow everything else. Under each list, the request must be refused."""
        everything = [
            Acl(self._principal, Operation.ALL, resource, CLUSTER_NAME if resource is Resource.CLUSTER else "*")
            for resource in OPERATIONS
        ]
        return [[*(acl._replace(permission=Permission.DENY) for acl in need), *everything] for need in self.choices]
