"""Presents one broker as several nodes, each with its own id and ports. See docs/design/test-broker.md."""
