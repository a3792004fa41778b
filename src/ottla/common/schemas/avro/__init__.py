"""Avro schemas and their binary encoding."""
