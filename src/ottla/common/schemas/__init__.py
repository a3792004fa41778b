"""Parses and compares Avro, Protobuf and JSON schemas, and converts records. Nothing here uses the network."""
