"""Cluster metadata as one state machine: topics, partitions, configs, brokers and features.

`MetadataController` writes and `MetadataView` reads. The `decide_*` functions are pure: they validate a request in
Kafka's order and return the records to append.
"""
