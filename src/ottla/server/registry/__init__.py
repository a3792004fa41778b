"""The schema registry: Confluent's REST API on the `_schemas` topic. See docs/design/registry.md."""
