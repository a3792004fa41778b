"""Jafka's protocol, derived from Kafka 0.7: byte offsets, no acknowledgements and few error codes."""
