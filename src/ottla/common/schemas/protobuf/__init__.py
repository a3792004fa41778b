"""Protobuf schemas. `schema.parse` is the entry point."""
