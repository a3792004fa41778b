"""The image's versions of Kafka's scripts. They have Kafka's conventions instead of those of the other commands."""
