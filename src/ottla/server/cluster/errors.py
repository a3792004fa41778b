"""The failures of a cluster's services. Every message is one line and contains no secret."""


class ClusterError(Exception):
    """The cluster's settings or stored data cannot be used."""


class ServiceError(ClusterError):
    """A request failed and may succeed later. If it was a write, it may have taken effect."""


class DatabaseError(ServiceError):
    """A PostgreSQL request failed, timed out or drew a warning."""


class DatabaseFull(DatabaseError):
    """PostgreSQL refused a write for lack of space. Another broker would fare no better."""


class StoreError(ServiceError):
    """An object store request failed."""


class StoreFull(StoreError):
    """`DatabaseFull` where the database is the store."""


class StoreSilent(StoreError):
    """A transfer was given up because the store does not respond even to small requests."""


class StoreRefused(StoreError):
    """The store has refused a write and would do so again, for example because of its size or a quota."""


class CorruptData(ClusterError):
    """Stored data is incomplete or fails its checksum."""


class MissingObject(CorruptData):
    """The store has no object with this key."""


class LeaseLost(ClusterError):
    """This broker's lease was fenced, so it can no longer write."""


class CommitsLost(ClusterError):
    """The database no longer has commits that it confirmed."""


class NotOwner(CommitsLost):
    """The store has been used with another or a later version of this database."""
