"""Logs in Jafka's format."""
