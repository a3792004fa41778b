"""Kafka's wire protocol: messages, headers and framing, without I/O."""
