"""Requests about many partitions, which the consumer, the admin client and the tools share."""
