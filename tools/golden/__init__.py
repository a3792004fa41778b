"""Records `tests/golden/messages/` and `tests/golden/behaviour/` from a release of Apache Kafka (`make golden`)."""
