"""Records that groups have not read: keeping them for required groups, and reporting their loss to all groups.

Kafka deletes a record when it is old, whether or not anyone has read it, and tells nobody. Ottla makes two promises.
Age deletes no record that a *required group* has not finished, which is a group in the topic's `ottla.required.groups`.
And if any group misses records, the broker logs a warning and counts them in a metric.

A group's *position* in a partition is its committed offset or, for a share group, its start offset. The group has
*finished* the records below its position.

The storage engine deletes the records, but only the coordinators know the positions, and in a cluster they may be on
other brokers. So a deletion takes four steps:

1. The engine finds segments that are due, and passes a `PlannedDeletion` for each partition to the `RetentionGuard`.
2. The guard makes a *review*. It asks the coordinators for the positions, and looks at the offsets that groups have not
   reached, because afterwards nobody could tell how many of them held records. This can take seconds.
3. The engine decides again with the review's `finished_offset`, since much may have changed meanwhile, and deletes.
4. The engine tells the review what it has deleted, and the review counts the records that each group has missed.

A deletion cannot be undone, so a required group whose position is unknown has finished nothing. This package stores
nothing, and adds no work to Produce, Fetch or a commit. `docs/design/unread.md` has the limits and the size caps.

Each part gets the broker as a `BrokerView`, which lists the few members of `Broker` that it may use.

    parts.py            creates the parts below, for one broker
    guard.py            starts a review when an engine asks for one
    review.py           one review: what may be deleted, and who has missed what
    positions.py        answers a review's question to the coordinators: where do your groups stand?
    inspector.py        answers a question to a leader: which of these offsets hold no record?
    trims.py            the review of a DeleteRecords request
    expired_offsets.py  counts the records that a group misses because its offsets have expired
    searches.py         runs reviews and those counts in the background
    losses.py           the warnings and the metric for missed records
    backlogs.py         the health problem of a required group that keeps expired records
    starts.py           the offset at which a required group starts to read
"""
